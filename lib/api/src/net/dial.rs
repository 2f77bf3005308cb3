//! Go's wording for connection errors.

use std::io;

/// Formats a dial error as Go does, since some clients match on the text.
pub fn dial_error_message(host: &str, port: u16, error: &io::Error) -> String {
    let description = error.to_string();
    let detail = match (error.raw_os_error(), description.split_once(" (os error")) {
        (Some(_), Some((detail, _))) => format!("connect: {}", detail.to_lowercase()),
        _ if error.kind() == io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ => description,
    };
    format!("dial tcp {}: {detail}", super::join_host_port(host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_dial_errors_like_go() {
        const ECONNREFUSED: i32 = 111;
        for (error, detail) in [
            (io::Error::from_raw_os_error(ECONNREFUSED), "connect: connection refused"),
            (io::ErrorKind::TimedOut.into(), "i/o timeout"),
            (io::Error::other("no such name"), "no such name"),
        ] {
            assert_eq!(dial_error_message("web", 80, &error), format!("dial tcp web:80: {detail}"));
            assert_eq!(dial_error_message("fd00::1", 80, &error), format!("dial tcp [fd00::1]:80: {detail}"));
        }
    }
}
