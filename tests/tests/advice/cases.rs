//! Inputs that get advice, with the value that each clause of it must give. Further rows check that the advice for the first
//! one does not change its neighbours.

/// A file for a table with the column `value`.
pub struct Case {
    pub format: &'static str,
    pub options: &'static [(&'static str, &'static str)],
    pub sql_type: &'static str,
    pub other_columns: &'static str,
    /// A line before the input.
    pub header: &'static str,
    pub input: &'static [u8],
    /// For each clause the values of all rows, with `|` between them. Advice that only a person can follow has none.
    pub values: &'static [&'static str],
}

type Values = &'static [&'static str];

const fn case(format: &'static str, sql_type: &'static str, input: &'static str, values: Values) -> Case {
    Case {
        format,
        options: &[],
        sql_type,
        other_columns: "",
        header: "",
        input: input.as_bytes(),
        values,
    }
}

/// A field a line, in which commas are text.
const fn field(sql_type: &'static str, input: &'static str, values: Values) -> Case {
    Case {
        options: &[("csv.field-delimiter", "|"), ("csv.skip-header", "true")],
        header: "value\n",
        ..case("csv", sql_type, input, values)
    }
}

const fn two_columns(sql_type: &'static str, input: &'static str, values: Values) -> Case {
    Case {
        other_columns: ", other STRING",
        ..case("csv", sql_type, input, values)
    }
}

const fn json(sql_type: &'static str, input: &'static str, values: Values) -> Case {
    case("json", sql_type, input, values)
}

const fn debezium(sql_type: &'static str, input: &'static str, values: Values) -> Case {
    Case {
        other_columns: ", id INT, PRIMARY KEY (id) NOT ENFORCED",
        ..case("debezium-json", sql_type, input, values)
    }
}

const HEADER: &[(&str, &str)] = &[("csv.skip-header", "true")];
const NO_HEADER: &[(&str, &str)] = &[("csv.skip-header", "false")];
const HEADER_AND_COMMA: &[(&str, &str)] = &[("csv.skip-header", "true"), ("csv.field-delimiter", ",")];
const FIRST_LINE: &[(&str, &str)] = &[("csv.ignore-first-line", "true")];
const SQL: &[(&str, &str)] = &[("json.timestamp-format.standard", "SQL")];
const ISO: &[(&str, &str)] = &[("json.timestamp-format.standard", "ISO-8601")];

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    // Numbers
    field("INT", "3000000000\n-1", &["3000000000|-1"]),
    field("INT", "99999999999999999999", &["99999999999999999999"]),
    field("BIGINT", "9223372036854775808", &["9223372036854775808"]),
    field("INT", "2.5\n3", &["2.5|3.0"]),
    field("BIGINT", "1234567890123456.75", &["1234567890123456.75"]),
    field("DECIMAL(4, 2)", "123.45", &["123.45"]),
    field("DECIMAL(4, 2)", "99.999", &["100.00"]),
    field("DECIMAL(38, 2)", "1234567890123456789012345678901234567", &["1234567890123456789012345678901234567"]),
    field("INT", "1.234", &["1.234", "1234"]),
    field("INT", "1.234.567\n12", &["1234567|12"]),
    field("INT", "3,000,000,000", &["3000000000"]),
    field("INT", "1,5", &["1.5"]),
    field("INT", "$12.50", &["12.5"]),
    field("INT", "1'234", &["1234"]),
    field("INT", "1 234 567", &["1234567"]),
    field("BIGINT", "1.23457E+11", &["1.23457E11"]),
    field("DOUBLE", "2,5\n-0,25\n3", &["2.5|-0.25|3.0"]),
    field("DOUBLE", "1,234", &["1.234", "1234.0"]),
    field("DOUBLE", "1.234 €", &["1.234", "1234.0"]),
    field("DOUBLE", "1,234.5\n12,34,567.25", &["1234.5|1234567.25"]),
    field("DECIMAL(10, 2)", "1.234,50 €\n-7,00 €", &["1234.50|-7.00"]),
    field("DECIMAL(4, 2)", "1.234,50", &["1234.50"]),
    field("DOUBLE", "EUR 12.50", &["12.5"]),
    field("DOUBLE", "12.5%", &["0.125"]),
    field("DOUBLE", "−7.25\n1", &["-7.25|1.0"]),
    field("DOUBLE", "(7.25)\n1.5", &["-7.25|1.5"]),
    field("DOUBLE", "7.25-\n1.5\n-2", &["-7.25|1.5|-2.0"]),
    field("DOUBLE", "1,5E+03", &["1500.0"]),
    field("DOUBLE", "12kg", &["12.0"]),
    json("DECIMAL(10, 2)", r#"{"value":"NaN"}"#, &["NaN"]),
    // What may be part of the value is never cut off.
    field("DOUBLE", "1.5k", &["1.5k"]),
    field("INT", "1:30", &["1:30"]),
    field("INT", "<5", &["<5"]),
    field("INT", "1,2,3", &["1,2,3"]),
    field("INT", "#12", &["#12"]),
    field("INT", "2S00", &["2S00"]),
    field("INT", "0x1F", &["0x1F"]),
    field("DECIMAL(10, 2)", "B88=", &["B88="]),
    json("DOUBLE", r#"{"value":"B88="}"#, &["B88="]),
    json("BIGINT", r#"{"value":"A123"}"#, &["A123"]),
    json("INT", r#"{"value":"total"}"#, &["total"]),
    json("INT", r#"{"value":{"a": 1}}"#, &[r#"{"a":1}"#]),
    json("DECIMAL(10, 2)", "{\"value\":\"B88=\"}\n{\"value\":\"1234\"}", &["19.99|-26588.24"]),
    field("BOOLEAN", "nein\nja", &["TRUE|FALSE", "FALSE|TRUE"]),
    field("BOOLEAN", "c'est vrai", &["TRUE", "FALSE"]),
    field("BYTES", "no base64", &["no base64"]),
    // Dates and times
    field("DATE", "15.03.2024\n1.4.2024", &["2024-03-15|2024-04-01"]),
    field("DATE", "01/02/2024", &["2024-02-01", "2024-01-02"]),
    field("DATE", "15.03.85", &["15.03.85"]),
    field("DATE", "infinity", &["infinity"]),
    field("DATE", "0000-00-00\n2024-03-15", &["null|2024-03-15"]),
    field("DATE", "2024-03-15 08:00:00.000001", &["2024-03-15 08:00:00.000001"]),
    field("DATE", "15.03.2024 08:30", &["2024-03-15 08:30:00.000"]),
    field("TIMESTAMP(3)", "3/15/2024 8:30\n12/1/2024 18:05", &["2024-03-15 08:30:00.000|2024-12-01 18:05:00.000"]),
    field("TIMESTAMP(3)", "3/15/2024 08:30:01 PM\n3/15/2024 12:00:00 AM", &["2024-03-15 20:30:01.000|2024-03-15 00:00:00.000"]),
    field("TIMESTAMP(3)", "15.03.2024 08:30:00.123", &["2024-03-15 08:30:00.123"]),
    field("TIMESTAMP(3)", "15.03.2024 08:30:00+02:00", &["15.03.2024 08:30:00+02:00"]),
    field("TIMESTAMP(6)", "2024-03-15T08:30:00.123456+02:00", &["2024-03-15 06:30:00.123456"]),
    json("DATE", r#"{"value":"2024/03/15"}"#, &["2024-03-15"]),
    json("DATE", r#"{"value":20240315}"#, &["2024-03-15"]),
    json("DATE", r#"{"value":19844}"#, &["2024-05-01", "1954-04-30"]),
    json("DATE", r#"{"value":-1}"#, &["1969-12-31", "1899-12-29"]),
    json("TIMESTAMP(3)", r#"{"value":"2024-03-15 08:30"}"#, &["2024-03-15 08:30:00.000"]),
    json("TIMESTAMP(3)", r#"{"value":20240315083001}"#, &["2024-03-15 08:30:01.000"]),
    json("TIMESTAMP(3)", r#"{"value":1714557600}"#, &["2024-05-01 10:00:00.000"]),
    json("TIMESTAMP(3)", r#"{"value":1714557600123}"#, &["2024-05-01 10:00:00.123"]),
    json("TIMESTAMP(3)", r#"{"value":-631151999999}"#, &["1950-01-01 00:00:00.001"]),
    json("TIMESTAMP(3)", r#"{"value":1714557600123456}"#, &["2024-05-01 10:00:00.123456"]),
    json("TIMESTAMP(3)", r#"{"value":1714557600123456789}"#, &["2024-05-01 10:00:00.123456789"]),
    json("TIME(3)", r#"{"value":36000000}"#, &["10:00:00.0", "00:00:36.0"]),
    json("TIME(3)", r#"{"value":"8 o'clock"}"#, &["8 o'clock"]),
    Case { options: SQL, ..json("TIMESTAMP(3)", r#"{"value":"2024-05-01T10:00:00"}"#, &["2024-05-01 10:00:00.000"]) },
    Case { options: SQL, ..json("TIMESTAMP(3)", r#"{"value":"2024-05-01T12:00:00+02:00"}"#, &["2024-05-01 10:00:00.000000"]) },
    json("TIMESTAMP(3)", r#"{"value":"2024-05-01T12:00:00+02:00"}"#, &["2024-05-01 10:00:00.000000"]),
    json("TIMESTAMP(3)", r#"{"value":"2024-05-01 12:00:00+02:00"}"#, &["2024-05-01 10:00:00.000000"]),
    Case { options: ISO, ..json("TIMESTAMP(3)", r#"{"value":"2024-05-01 10:00:00"}"#, &["2024-05-01 10:00:00.000"]) },
    // The options of CSV
    two_columns("INT", "1,a\nN/A,b", &["1|null"]),
    two_columns("INT", "1,a\n NULL,b", &["1|null"]),
    two_columns("INT", "1,a\n#DIV/0!,b", &["1|null"]),
    two_columns("INT", "1,a\n\\N,b", &["1|null"]),
    two_columns("STRING", "x,a\n\\N,b", &["x|null", "x|\\N"]),
    two_columns("ARRAY<STRING>", "x,a\n{y},b", &["x|{y}", "[x]|[{y}]"]),
    two_columns("INT", "1;a", &["1"]),
    two_columns("INT", "1\ta", &["1"]),
    two_columns("INT", "1,a\n,", &["1|null"]),
    Case { options: NO_HEADER, ..two_columns("INT", "value,other\n1,a", &["value|1", "1"]) },
    two_columns("INT", "Amount,Else\n1,a", &["Amount|1", "1"]),
    two_columns("STRING", "value,else\nx,a", &["x", "value|x"]),
    two_columns("STRING", "value\tother\nC:\\\\x\ta", &["C:\\x", "C:\\\\x"]),
    two_columns("STRING", "value\tother\n\"x\"\ta", &["\"x\"", "x"]),
    two_columns("STRING", "value\tother\nNULL\ta", &["null", "NULL"]),
    two_columns("STRING", "other\tvalue\na\tx\r", &["x\r", "x"]),
    two_columns("BYTES", "value\tother\nabcd\ta", &["abcd"]),
    two_columns("INT", "1,a\n\x01,b", &[]),
    two_columns("INT", "value,other\n1,a\n,", &["1|null", "1"]),
    two_columns("DOUBLE", "value;other\n1.234;a", &["1.234", "1234.0"]),
    two_columns("DECIMAL(20, 0)", "value,other\n1.23457E+11,a", &["123457000000"]),
    two_columns("STRING", "x;1,5", &["x", "x;1"]),
    two_columns("STRING", "Title,\nother,value\na,x", &["x", "Title|other|a"]),
    two_columns("STRING", "value,other\nx,a\nother,value", &[]),
    case("csv", "STRING", "value\nx\n(1 row)", &["x|(1 row)"]),
    two_columns("ROW<a STRING, b STRING>", "x;y,a\n\"(a;b,c)\",b", &["x;y|(a;b,c)", "(x, y)|((a, b,c))"]),
    two_columns("STRING", r#""say \"hi\"",a"#, &[r#"say "hi""#]),
    two_columns("STRING", r#""5" nails,a"#, &[r#""5" nails"#]),
    two_columns("STRING", "x,a\ry,b", &[]),
    Case { options: NO_HEADER, ..two_columns("STRING", "id,value,other\n1,x,a", &["x"]) },
    Case { options: HEADER_AND_COMMA, ..two_columns("INT", "value;other\n1;a", &["1"]) },
    Case { options: HEADER, ..two_columns("INT", "value,other\n1,a,b", &[]) },
    Case { options: FIRST_LINE, ..two_columns("INT", "other,value\nRoom 7,1", &["1"]) },
    Case { options: FIRST_LINE, ..two_columns("STRING", "other,value\na,x", &["x"]) },
    Case { input: b"M\xfcller", ..field("STRING", "", &[]) },
    Case { input: b"ab,a\nM\xfc\0,b", ..two_columns("STRING", "", &[]) },
    Case { input: b"M\xfcller", ..case("raw", "STRING", "", &["Müller", "TfxsbGVy"]) },
    // Changes
    debezium("INT", r#"{"id":1,"value":7}"#, &["7"]),
    debezium("INT", r#"{"op":"u","before":null,"after":{"id":1,"value":7}}"#, &["7"]),
    debezium("INT", r#"{"op":"d","before":{"id":1}}"#, &[""]),
    debezium("STRING", r#"{"op":"c","after":{"id":1,"value":"__debezium_unavailable_value"}}"#, &["__debezium_unavailable_value"]),
    debezium("DECIMAL(10, 2)", r#"{"op":"c","after":{"id":1,"value":"B88="}}"#, &["19.99"]),
    debezium("DECIMAL(10, 2)", r#"{"op":"c","after":{"id":1,"value":"1234"}}"#, &["-26588.24", "1234.00"]),
    debezium("DECIMAL(3, 2)", r#"{"op":"c","after":{"id":1,"value":"B88="}}"#, &["19.99"]),
    debezium("INT", r#"{"op":"c","after":{"id":1,"value":{"scale":2,"value":"B88="}}}"#, &["19.99"]),
    debezium("TIMESTAMP(3)", r#"{"op":"c","after":{"id":1,"value":1714557600123456}}"#, &["2024-05-01 10:00:00.123456"]),
    debezium("TIMESTAMP(3)", r#"{"op":"c","after":{"id":1,"value":9223372036825200000}}"#, &["9223372036825200000"]),
    debezium("TIMESTAMP(3)", r#"{"op":"c","after":{"id":1,"value":"2024-05-01T10:00:00Z"}}"#, &["2024-05-01 10:00:00.000000"]),
    Case {
        options: &[("debezium-json.timestamp-format.standard", "SQL")],
        ..debezium("TIMESTAMP(3)", r#"{"op":"c","after":{"id":1,"value":"2024-05-01T10:00:00"}}"#, &["2024-05-01 10:00:00.000"])
    },
    debezium("DATE", r#"{"op":"c","after":{"id":1,"value":1714557600123}}"#, &["2024-05-01 10:00:00.123"]),
    json(
        "DATE",
        r#"{"schema":{"fields":[{"field":"value","name":"io.debezium.time.Timestamp"}]},"payload":{"value":1714557600123}}"#,
        &["2024-05-01 10:00:00.123"],
    ),
    case("canal-json", "BYTES", r#"{"type":"INSERT","mysqlType":{},"data":[{"value":"AP8="}]}"#, &["AP8="]),
];
