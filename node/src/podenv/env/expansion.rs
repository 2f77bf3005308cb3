//! `$(VAR)` expansion, bounded by what execve(2) accepts. Pure.

use super::ConfigError;
pub use host::info::ExecLimits;

/// Returns a string's cost towards [`ExecLimits::max_total_bytes`]: its bytes, its NUL and the pointer to it.
pub fn exec_size(length: usize) -> usize {
    length + 1 + size_of::<usize>()
}

/// An expansion would exceed its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

/// Replaces `$(NAME)`. `$$` is a dollar sign, and an unknown name stays as written. Stops before the result exceeds
/// `max` bytes.
pub fn expand<'a>(text: &str, max: usize, lookup: impl Fn(&str) -> Option<&'a str>) -> Result<String, TooLong> {
    let mut out = String::with_capacity(text.len().min(max));
    let mut push = |chunk: &str| (out.len() + chunk.len() <= max).then(|| out.push_str(chunk)).ok_or(TooLong);
    // The length of the text after the last `)`. A `$(` in there is never closed, so the loop does not search for its
    // `)`, which would take quadratic time.
    let tail = text.len() - text.rfind(')').map_or(0, |at| at + 1);
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        push(before)?;
        let reference = after
            .strip_prefix('(')
            .filter(|after_paren| after_paren.len() > tail)
            .and_then(|after_paren| after_paren.split_once(')'));
        rest = match reference {
            Some((name, after)) => {
                match lookup(name) {
                    Some(value) => push(value)?,
                    None => ["$(", name, ")"].into_iter().try_for_each(&mut push)?,
                }
                after
            }
            None => {
                push("$")?;
                after.strip_prefix('$').unwrap_or(after)
            }
        };
    }
    push(rest)?;
    Ok(out)
}

/// Expands the arguments of one process.
pub struct Arguments<F> {
    pub limits: ExecLimits,
    /// How much of [`ExecLimits::max_total_bytes`] is taken.
    pub used: usize,
    pub lookup: F,
}

impl<'a, F: Fn(&str) -> Option<&'a str>> Arguments<F> {
    /// Expands the list in `field`. Errors name the field and never a value, which may come from a Secret.
    pub fn expand(&mut self, field: &str, arguments: &[String]) -> Result<Vec<String>, ConfigError> {
        let ExecLimits { max_string_bytes, max_total_bytes } = self.limits;
        let mut out = Vec::new();
        for (index, argument) in arguments.iter().enumerate() {
            let argument = expand(argument, max_string_bytes - 1, &self.lookup).map_err(|TooLong| {
                ConfigError(format!("{field}[{index}] is longer than {max_string_bytes} bytes, the limit of exec"))
            })?;
            self.used += exec_size(argument.len());
            if self.used > max_total_bytes {
                return Err(ConfigError(format!(
                    "command, args and environment are larger than {max_total_bytes} bytes at {field}[{index}], the limit of exec"
                )));
            }
            out.push(argument);
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_up_to_the_limit_and_no_further() {
        let lookup = |name: &str| (name == "A").then_some("value");
        for (text, expected) in [
            ("$(A)-$(A)", "value-value"),
            ("$$(A)$$$(A)", "$(A)$value"),
            ("$(B)$()", "$(B)$()"),
            ("$(A)$(A$$", "value$(A$"),
            ("$($(A))", "$($(A))"),
            ("é$é$", "é$é$"),
        ] {
            assert_eq!(expand(text, expected.len(), lookup).as_deref(), Ok(expected), "{text}");
            assert_eq!(expand(text, expected.len() - 1, lookup), Err(TooLong), "{text}");
        }
    }

    #[test]
    fn limits_follow_page_size_and_stack_size() {
        assert_eq!(ExecLimits::default(), ExecLimits { max_string_bytes: 128 << 10, max_total_bytes: 2 << 20 });
        assert_eq!(
            ExecLimits::new(16 << 10, usize::MAX),
            ExecLimits { max_string_bytes: 512 << 10, max_total_bytes: 6 << 20 }
        );
    }
}
