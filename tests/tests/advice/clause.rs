//! Finds in a message what a user would copy from it.

/// One way out that a message offers.
#[derive(Debug, Default, PartialEq)]
pub struct Clause {
    pub sql_type: Option<String>,
    pub expression: Option<String>,
    pub options: Vec<(String, String)>,
}

/// The clauses that offer something, in their order.
pub fn all(message: &str) -> Vec<Clause> {
    let clauses = message.split("; ").map(parse);
    clauses.filter(|clause| *clause != Clause::default()).collect()
}

fn parse(text: &str) -> Clause {
    let (text, expression) = match text.split_once(" and write ") {
        Some((text, expression)) => (text, Some(expression.to_owned())),
        None => (text, None),
    };
    let declared = text.split_once("declare the column ");
    let sql_type = declared.map(|(_, rest)| rest.split(", and ").next().unwrap().to_owned());
    let parts: Vec<&str> = text.split("' = '").collect();
    let option = |pair: &[&str]| {
        let key = pair[0].rsplit('\'').next().unwrap();
        (key.to_owned(), pair[1].split('\'').next().unwrap().to_owned())
    };
    Clause {
        sql_type,
        expression,
        options: parts.windows(2).map(option).collect(),
    }
}
