//! Expands `$(VAR)` in a container's variables, command line and `subPathExpr`. Pure.

/// An expansion would exceed its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

/// Replaces `$(NAME)`. `$$` is a dollar sign, and an unknown name stays as written. Stops before the result exceeds
/// `max` bytes.
pub fn expand<'a>(text: &str, max: usize, mut lookup: impl FnMut(&str) -> Option<&'a str>) -> Result<String, TooLong> {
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
}
