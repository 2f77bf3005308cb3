//! `$(VAR)` expansion, bounded by what execve(2) accepts. Pure.

pub use host::info::ExecLimits;
use shared::expansion::{TooLong, expand};

use super::ConfigError;

/// Returns a string's cost towards [`ExecLimits::max_total_bytes`]: its bytes, its NUL and the pointer to it.
pub fn exec_size(length: usize) -> usize {
    length + 1 + size_of::<usize>()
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
    fn limits_follow_page_size_and_stack_size() {
        assert_eq!(ExecLimits::default(), ExecLimits { max_string_bytes: 128 << 10, max_total_bytes: 2 << 20 });
        assert_eq!(
            ExecLimits::new(16 << 10, usize::MAX),
            ExecLimits { max_string_bytes: 512 << 10, max_total_bytes: 6 << 20 }
        );
    }
}
