//! Parses env files for `fileKeyRef`. Pure.
//! <https://kubernetes.io/docs/tasks/inject-data-application/define-environment-variable-via-file/>

/// Returns a variable's first value in the file. Fails on a malformed line before it.
pub fn find(text: &str, key: &str) -> Result<Option<String>, String> {
    let (mut rest, mut line_number) = (text, 0);
    while !rest.is_empty() {
        line_number += 1;
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        let from_line_start = std::mem::replace(&mut rest, next);
        if line.trim().is_empty() || line.trim().starts_with('#') {
            continue;
        }
        let (name, value) =
            line.split_once('=').ok_or_else(|| format!("line {line_number} is not of the form NAME=value"))?;
        let mut value = value.trim_start();
        if let Some(quote) = value.chars().next().filter(|c| ['\'', '"'].contains(c)) {
            // Quoted values may span lines.
            let quoted = from_line_start[line.len() - value.len() + 1..].split_once(quote);
            let (content, after) =
                quoted.ok_or_else(|| format!("line {line_number} has an unterminated {quote} quote"))?;
            line_number += content.matches('\n').count();
            (value, rest) = (content, after.split_once('\n').map_or("", |(_, next)| next));
        } else {
            value = value.split(" #").next().unwrap_or_default().trim_end();
        }
        if name.trim() == key {
            return Ok(Some(value.to_owned()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_found() {
        let text = "# made by init\nA='one'\n\nB = two # really\nA='again'\nG='o\nne'\nC=\"it's\"\nD=\nE='x=y'";
        for (key, expected) in [
            ("A", Some("one")),
            ("G", Some("o\nne")),
            ("B", Some("two")),
            ("C", Some("it's")),
            ("D", Some("")),
            ("E", Some("x=y")),
            ("F", None),
        ] {
            assert_eq!(find(text, key).unwrap().as_deref(), expected, "{key}");
        }
        assert_eq!(find("A=1\nnothing", "B"), Err("line 2 is not of the form NAME=value".to_owned()));
        assert_eq!(find("A='1\nB=2", "B"), Err("line 1 has an unterminated ' quote".to_owned()));
    }
}
