//! The commands that a job's error or warning advises, as its owner reads them.

/// A command that keeps the job's state and all its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// `holdfast update`, with the script for the tables as they are now.
    Update,
    /// `holdfast resnapshot`, with this table or with `--all`.
    Resnapshot(String),
}

/// What a message advises, in the order in which an owner tries it until a command succeeds.
#[must_use]
pub fn remedies(message: &str) -> Vec<Remedy> {
    let mut remedies = Vec::new();
    if message.contains("holdfast update") {
        remedies.push(Remedy::Update);
    }
    if message.contains("holdfast resnapshot") {
        let table = message
            .split_once("table '")
            .and_then(|(_, rest)| rest.split_once('\''));
        let arguments = table
            .map(|(name, _)| name)
            .into_iter()
            .chain(message.contains("--all").then_some("--all"));
        remedies.extend(arguments.map(|argument| Remedy::Resnapshot(argument.to_owned())));
    }
    remedies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_message_names_is_tried() {
        let [items, all] = ["items", "--all"].map(|argument| Remedy::Resnapshot(argument.to_owned()));
        let resnapshot = "run `holdfast resnapshot JOB TABLE` (or --all)";
        assert_eq!(
            remedies(&format!("the slot 'a' is lost; {resnapshot}")),
            std::slice::from_ref(&all)
        );
        assert_eq!(
            remedies(&format!(
                "table 'items': has no column 'a'; use `holdfast update`; {resnapshot}"
            )),
            [Remedy::Update, items, all]
        );
        assert!(remedies("table 'items': empty the sinks and run the job again").is_empty());
    }
}
