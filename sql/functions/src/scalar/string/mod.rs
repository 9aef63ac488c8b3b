//! String functions.

mod binding;
pub mod kernels;
mod printf;
mod single_byte;

use crate::cast;
use crate::registry::{Category, generic, kernel};
use crate::signature::ArgType::{Int, Long, OnlyText, Text, TextOrCode};
use crate::signature::{ArgDef, Returns, arg, check_literal};
use kernels::{
    Side, ascii, change_case, chr, classify, compare, concat, concat_ws, initcap, instr, left, length,
    locate, overlay, pad, repeat, replace, right, split, split_index, substring, translate, trim, write_each,
};

const TEXT: ArgDef = arg("text", Text);
const CHARACTERS: ArgDef = arg("characters", Text).optional();
const PRINTF_FORMAT: ArgDef =
    arg("format", OnlyText).checked(|_, format| check_literal(format, printf::parse));

fn is_decimal(text: &str) -> bool {
    cast::parse_float::<f64>(text.trim()).is_some()
}

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "String functions",
    functions: &[
        kernel("UPPER", &[TEXT], Returns::Text, |c| change_case(c, str::make_ascii_uppercase, str::to_uppercase))
            .doc("Converts to upper case.")
            .example("UPPER('Flink')", "FLINK"),
        kernel("LOWER", &[TEXT], Returns::Text, |c| change_case(c, str::make_ascii_lowercase, str::to_lowercase))
            .doc("Converts to lower case.")
            .example("LOWER('Flink')", "flink"),
        kernel("INITCAP", &[TEXT], Returns::Text, |c| write_each(c, initcap))
            .doc("Converts the first letter of each word to upper case and the others to lower case (ASCII only).")
            .example("INITCAP('hello WORLD')", "Hello World"),
        kernel("REVERSE", &[TEXT], Returns::Text, |c| write_each(c, |s, out| out.extend(s.chars().rev())))
            .doc("Reverses the characters.")
            .example("REVERSE('abc')", "cba"),
        kernel("TRIM", &[TEXT, CHARACTERS], Returns::Text, |c| trim(c, Side::Both))
            .doc("Removes spaces from both ends, or other characters with `TRIM([BOTH or LEADING or TRAILING] characters \
                  FROM text)`.")
            .example("TRIM(BOTH 'x' FROM 'xxabcx')", "abc"),
        kernel("LTRIM", &[TEXT, CHARACTERS], Returns::Text, |c| trim(c, Side::Start))
            .doc("Removes `characters` (default: spaces) from the start.")
            .example("LTRIM('0042', '0')", "42"),
        kernel("RTRIM", &[TEXT, CHARACTERS], Returns::Text, |c| trim(c, Side::End))
            .doc("Removes `characters` (default: spaces) from the end.")
            .example("RTRIM('4200', '0')", "42"),
        kernel("BTRIM", &[TEXT, CHARACTERS], Returns::Text, |c| trim(c, Side::Both))
            .doc("Removes `characters` (default: spaces) from both ends.")
            .example("BTRIM('--a-b--', '-')", "a-b"),
        kernel("SUBSTRING", &[TEXT, arg("start", Int), arg("length", Int).optional()], Returns::Text, substring)
            .aliases(&["SUBSTR"])
            .doc("Returns `length` characters (default: all) from `start`, which counts from 1, or from the end if it is \
                  negative.")
            .example("SUBSTRING('streaming' FROM 3 FOR 4)", "ream"),
        kernel("LEFT", &[TEXT, arg("count", Int)], Returns::Text, left)
            .doc("Returns the first `count` characters.")
            .example("LEFT('streaming', 6)", "stream"),
        kernel("RIGHT", &[TEXT, arg("count", Int)], Returns::Text, right)
            .doc("Returns the last `count` characters.")
            .example("RIGHT('streaming', 3)", "ing"),
        kernel("REPEAT", &[TEXT, arg("count", Int)], Returns::Text, repeat)
            .doc("Repeats `text` `count` times.")
            .example("REPEAT('ab', 3)", "ababab"),
        kernel("LPAD", &[TEXT, arg("length", Int), arg("padding", Text)], Returns::Text, |c| pad(c, Side::Start))
            .doc("Pads on the left, or truncates, to `length` characters.")
            .example("LPAD('7', 3, '0')", "007"),
        kernel("RPAD", &[TEXT, arg("length", Int), arg("padding", Text)], Returns::Text, |c| pad(c, Side::End))
            .doc("Pads on the right, or truncates, to `length` characters.")
            .example("RPAD('hi', 4, '?')", "hi??"),
        kernel("REPLACE", &[TEXT, arg("search", Text), arg("replacement", Text)], Returns::Text, replace)
            .doc("Replaces every occurrence of `search`.")
            .example("REPLACE('a-b-c', '-', '+')", "a+b+c"),
        kernel(
            "OVERLAY",
            &[TEXT, arg("replacement", Text), arg("start", Long), arg("length", Long).optional()],
            Returns::Text,
            overlay,
        )
            .doc("Replaces `length` characters from `start`; it is written `OVERLAY(text PLACING replacement FROM start \
                  [FOR length])`.")
            .example("OVERLAY('This is an old string' PLACING ' new' FROM 10 FOR 5)", "This is a new string"),
        kernel("TRANSLATE", &[TEXT, arg("from", Text), arg("to", Text)], Returns::Text, translate)
            .doc("Replaces each character in `from` with the character at the same position in `to`, or removes it if \
                  there is none.")
            .example("TRANSLATE('abcd', 'abc', '12')", "12d"),
        kernel("CONCAT", &[TEXT.repeated()], Returns::Text, concat)
            .doc("Concatenates the arguments, or returns NULL if any of them is NULL.")
            .example("CONCAT('a', 'b', 'c')", "abc"),
        kernel("CONCAT_WS", &[arg("separator", Text), TEXT.optional().repeated()], Returns::Text, concat_ws)
            .doc("Concatenates the arguments with a separator and skips NULLs.")
            .example("CONCAT_WS('-', 'a', CAST(NULL AS STRING), 'c')", "a-c"),
        kernel("SPLIT", &[TEXT, arg("delimiter", Text)], Returns::Texts, split)
            .doc("Splits at each delimiter; an empty delimiter splits into characters.")
            .example("SPLIT('a,b,c', ',')", "[a, b, c]"),
        kernel("SPLIT_INDEX", &[TEXT, arg("delimiter", TextOrCode), arg("index", Int)], Returns::Text, split_index)
            .doc("Splits at each delimiter and returns the part at `index`, which counts from 0.")
            .example("SPLIT_INDEX('a,b,c', ',', 1)", "b"),
        kernel("CHR", &[arg("code", Long)], Returns::Text, chr)
            .doc("Returns the character whose code is `code` modulo 256.")
            .example("CHR(97)", "a"),
        kernel("ASCII", &[TEXT], Returns::Int, ascii)
            .doc("Returns the first byte as a number.")
            .example("ASCII('abc')", "97"),
        kernel("CHAR_LENGTH", &[TEXT], Returns::Int, length)
            .aliases(&["CHARACTER_LENGTH"])
            .doc("Returns the number of characters.")
            .example("CHAR_LENGTH('Grüße')", "5"),
        kernel("LOCATE", &[arg("search", Text), TEXT, arg("start", Int).optional()], Returns::Int, locate)
            .doc("Returns the position of `search` from 1, or 0 if it is not found; `POSITION(search IN text)` is the same.")
            .example("LOCATE('b', 'abcb', 3)", "4"),
        kernel(
            "INSTR",
            &[TEXT, arg("search", Text), arg("start", Int).optional(), arg("occurrence", Int).optional()],
            Returns::Int,
            instr,
        )
            .doc("Returns the position of `search` from 1, or 0 if it is not found; a negative `start` searches backwards.")
            .example("INSTR('abcb', 'b')", "2"),
        kernel("STARTSWITH", &[TEXT, arg("prefix", Text)], Returns::Bool, |c| compare(c, |s, t| s.starts_with(t)))
            .doc("Returns whether `text` starts with `prefix`.")
            .example("STARTSWITH('stream', 'str')", "TRUE"),
        kernel("ENDSWITH", &[TEXT, arg("suffix", Text)], Returns::Bool, |c| compare(c, |s, t| s.ends_with(t)))
            .doc("Returns whether `text` ends with `suffix`.")
            .example("ENDSWITH('stream', 'str')", "FALSE"),
        kernel("IS_DIGIT", &[TEXT], Returns::Bool, |c| classify(c, |s| s.bytes().all(|b| b.is_ascii_digit())))
            .doc("Returns whether all characters are digits; FALSE for NULL and for the empty string.")
            .example("IS_DIGIT('2024')", "TRUE"),
        kernel("IS_ALPHA", &[TEXT], Returns::Bool, |c| classify(c, |s| s.chars().all(char::is_alphabetic)))
            .doc("Returns whether all characters are letters; FALSE for NULL and for the empty string.")
            .example("IS_ALPHA('abc1')", "FALSE"),
        kernel("IS_DECIMAL", &[TEXT], Returns::Bool, |c| classify(c, is_decimal))
            .doc("Returns whether `text` can be parsed as a number.")
            .example("IS_DECIMAL('-1.5')", "TRUE"),
        generic("ELT", "ELT(index BIGINT, value STRING or BYTES, ...)", binding::elt)
            .doc("Returns the value at `index`, which counts from 1, or NULL if there is none.")
            .example("ELT(2, 'red', 'tan', 'sky')", "tan"),
        generic("PRINTF", "PRINTF(format STRING [, value ANY, ...])", binding::printf)
            .fallible()
            .doc("Formats values with Java's conversions `%s`, `%c`, `%d`, `%o`, `%x`, `%e`, `%f`, `%b` and `%n`.")
            .example("PRINTF('%s: %05d', 'id', 42)", "id: 00042"),
    ],
};
