//! Tells k3s' `-o FILE`, which writes an administrator's credentials there, from `-o FORMAT`. Pure.

use std::{
    ffi::{OsStr, OsString},
    path::Path,
};

const LONG: &str = "--write-kubeconfig";
/// What users give to `-o` of minik8s and of kubectl.
const FORMATS: [&str; 5] = ["json", "name", "text", "wide", "yaml"];

/// Replaces each `-o FILE` with the long flag, so that any other `-o` is the output format of `install`.
pub fn expand_short(args: &[OsString]) -> Vec<OsString> {
    let mut expanded = args.to_vec();
    for (index, arg) in args.iter().enumerate() {
        let attached = arg.to_str().and_then(|arg| arg.strip_prefix("-o="));
        if arg == "-o" && args.get(index + 1).is_some_and(|next| is_file_name(next)) {
            expanded[index] = LONG.into();
        } else if let Some(file) = attached.filter(|file| is_file_name(OsStr::new(file))) {
            expanded[index] = format!("{LONG}={file}").into();
        }
    }
    expanded
}

/// Checks the value of `flag` on a command line.
pub(super) fn check<'a>(flag: &str, value: &'a OsStr) -> Result<&'a OsStr, &'static str> {
    match flag {
        "-o" if !is_file_name(value) => {
            Err("here this is k3s' --write-kubeconfig, and no output format: give a path, such as ./kubeconfig.yaml")
        }
        "-o" | LONG if is_named_after_format(Path::new(value)) => {
            Err("the file for the admin kubeconfig must not have the name of an output format")
        }
        _ => Ok(value),
    }
}

/// Returns a warning if `write-kubeconfig` has a value that was meant as an output format. No copy is written then.
pub fn warning(path: &Path) -> Option<String> {
    let file = path.display();
    is_named_after_format(path).then(|| {
        format!(
            "write-kubeconfig is ignored, because {file} probably comes from `-o FORMAT`: remove that setting. If the \
             file exists, it has an administrator's credentials: run `minik8s certificate revoke --file {file}`, and \
             delete it"
        )
    })
}

/// A mistyped format must not pass, and neither must kubectl's `jsonpath={.a}`.
fn is_file_name(value: &OsStr) -> bool {
    let text = value.to_string_lossy();
    text.starts_with('/') || (text.contains(['/', '.']) || text.contains("config")) && !text.contains('=')
}

fn is_named_after_format(path: &Path) -> bool {
    path.file_name().and_then(OsStr::to_str).is_some_and(|name| FORMATS.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_is_taken_for_the_kubeconfig() {
        for (value, is_file) in [
            ("/etc/k.yaml", true),
            ("k.yaml", true),
            ("kubeconfig", true),
            ("json", false),
            ("jsno", false),
            ("jsonpath={.changed}", false),
        ] {
            assert_eq!(check("-o", OsStr::new(value)).is_ok(), is_file, "{value}");
            assert_eq!(expand_short(&["-o".into(), value.into()])[0] == LONG, is_file, "{value}");
            let attached = expand_short(&[format!("-o={value}").into()]);
            assert_eq!(attached[0].to_string_lossy().starts_with(LONG), is_file, "{value}");
        }
        assert!(check(LONG, OsStr::new("json")).is_err() && check("--token", OsStr::new("json")).is_ok());
        assert!(warning(Path::new("/home/a/json")).is_some() && warning(Path::new("/home/a/k.json")).is_none());
    }
}
