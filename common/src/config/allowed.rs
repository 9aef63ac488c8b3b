//! Which values of its type a key takes, and names that are like one that was not understood.

use super::{ConfigError, backends};

/// Which values of its type a key takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allowed {
    /// All of them.
    Any,
    /// These words, in whatever case. The second part says why Flink's other words are refused; it may be empty.
    Words(&'static [&'static str], &'static str),
    /// Whole numbers from the first to the second.
    Numbers(u64, u64),
    /// One directory of this machine, also as a `file://` URL.
    Directory,
    /// The state backends of this binary.
    Backends,
}

impl Allowed {
    /// The value as it is kept: a word in the spelling of the list, so that readers need not mind its case.
    ///
    /// # Errors
    /// If the value is not allowed.
    pub(super) fn check(&'static self, key: &'static str, value: &str) -> Result<String, ConfigError> {
        let kept = match self {
            Self::Any => Some(value),
            Self::Backends => return backends::allowed().check(key, value),
            Self::Words(words, _) => words
                .iter()
                .copied()
                .find(|word| word.eq_ignore_ascii_case(value)),
            Self::Numbers(least, most) => value
                .parse::<u64>()
                .is_ok_and(|n| (*least..=*most).contains(&n))
                .then_some(value),
            Self::Directory => directory(value),
        };
        kept.map(str::to_owned).ok_or_else(|| ConfigError::NotAllowed {
            key,
            value: value.to_owned(),
            allowed: self,
        })
    }

    /// What is allowed instead of a value, with the nearest word or the reason, as it goes on after "'key' must be".
    pub(super) fn instead_of(&self, value: &str) -> String {
        match self {
            Self::Backends => backends::allowed().instead_of(value),
            Self::Any => format!("any value, not '{value}'"),
            Self::Words(words, reason) => {
                let hint = match most_similar(value, words.iter().copied(), 0.6) {
                    Some(word) => format!("; did you mean '{word}'?"),
                    None if reason.is_empty() => String::new(),
                    None => format!(": {reason}"),
                };
                let one_of = if words.len() > 1 { "one of " } else { "" };
                format!("{one_of}{}, not '{value}'{hint}", words.join(", "))
            }
            Self::Numbers(least, most) => format!("between {least} and {most}, not '{value}'"),
            Self::Directory => format!("one directory on this machine, not '{value}'"),
        }
    }
}

/// The path alone. Flink takes URLs of remote storage and lists of directories where Holdfast has one of its own.
fn directory(value: &str) -> Option<&str> {
    let path = value.strip_prefix("file://").unwrap_or(value);
    let others = [":/", ",/", "|/"];
    (!path.is_empty() && !others.iter().any(|other| path.contains(other))).then_some(path)
}

/// The name that is most like `text`, if any is more like it than `least`: 0 is not at all, 1 the same but for its case.
pub(super) fn most_similar<'n>(
    text: &str,
    names: impl Iterator<Item = &'n str>,
    least: f64,
) -> Option<&'n str> {
    let text = text.to_lowercase();
    names
        .map(|name| {
            let likeness = strsim::normalized_damerau_levenshtein(&text, &name.to_lowercase());
            (likeness, name)
        })
        .filter(|(likeness, _)| *likeness > least)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name)
}

/// The key that is near enough to `text` to be meant by it: some letters are wrong, and the first word at most a little.
pub(super) fn nearest<'n>(text: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let first_word = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
    names
        .filter(|name| name.len().abs_diff(text.len()) <= FAR)
        .map(|name| (strsim::damerau_levenshtein(text, name), name))
        .filter(|(distance, name)| {
            let is_near = *distance <= FAR && distance * 8 <= name.len();
            is_near && (*distance <= 2 || first_word(name) == first_word(text))
        })
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

/// The most letters that may be wrong in a long key.
const FAR: usize = 4;

#[cfg(test)]
mod tests {
    use super::super::{Configuration, options};

    fn refusal(key: &str, value: &str) -> String {
        let mut config = Configuration::new();
        let error = config.set(key, value).expect_err("not allowed");
        assert!(!config.is_set(key), "{key}");
        error.to_string()
    }

    #[test]
    fn a_wrong_word_is_answered_with_the_words_and_the_nearest() {
        assert_eq!(
            refusal("restart-strategy.type", "fixed-dely"),
            "'restart-strategy.type' must be one of none, off, disable, fixed-delay, fixeddelay, failure-rate, \
             failurerate, exponential-delay, exponentialdelay, not 'fixed-dely'; did you mean 'fixed-delay'?"
        );
        assert_eq!(
            refusal("execution.runtime-mode", "fast"),
            "'execution.runtime-mode' must be one of STREAMING, BATCH, AUTOMATIC, not 'fast'"
        );
        assert_eq!(
            refusal("parallelism.default", "0"),
            "'parallelism.default' must be between 1 and 32768, not '0'"
        );
        let rate = "restart-strategy.failure-rate.max-failures-per-interval";
        assert_eq!(
            refusal(rate, "1000"),
            format!("'{rate}' must be between 1 and 999, not '1000'")
        );
    }

    #[test]
    fn a_directory_may_be_a_url_but_not_a_remote_one() {
        let mut config = Configuration::new();
        config.set("io.tmp.dirs", "file:///fast/tmp").expect("allowed");
        assert_eq!(
            config.get_optional(&options::TM_TMP_DIR),
            Ok(Some("/fast/tmp".to_owned()))
        );
        assert_eq!(
            refusal("io.tmp.dirs", "s3://bucket/tmp"),
            "'io.tmp.dirs' must be one directory on this machine, not 's3://bucket/tmp'"
        );
        assert!(refusal("high-availability.storageDir", "/a,/b").contains("one directory"));
    }

    #[test]
    fn what_flink_has_and_holdfast_has_not_is_refused_with_the_reason() {
        let cases = [
            ("state.backend.type", "forst", "not 'forst': "),
            (
                "execution.checkpointing.storage",
                "elsewhere",
                "must be filesystem, not 'elsewhere': ",
            ),
            (
                "execution.checkpointing.unaligned.enabled",
                "perhaps",
                "invalid Boolean 'perhaps'",
            ),
        ];
        for (key, value, text) in cases {
            let error = refusal(key, value);
            assert!(error.contains(key) && error.contains(text), "{error}");
        }
    }

    #[test]
    fn words_are_kept_in_the_spelling_of_the_list() {
        let mut config = Configuration::new();
        config
            .set("restart-strategy.type", " Fixed-Delay ")
            .expect("a word");
        assert_eq!(config.get(&options::RESTART_TYPE), Ok("fixed-delay".to_owned()));
        config
            .set("execution.checkpointing.mode", "exactly_once")
            .expect("a word");
        assert_eq!(
            config.get(&options::CHECKPOINT_MODE),
            Ok("EXACTLY_ONCE".to_owned())
        );
    }

    #[test]
    fn defaults_are_allowed() {
        let mut config = Configuration::new();
        for info in options::all() {
            if let Some(default) = info.default {
                assert_eq!(config.set(info.key, default), Ok(()), "{}", info.key);
            }
        }
    }
}
