//! The table of local volumes. Pure.

use node::volumes::local::VolumeDirectory;

const UNKNOWN: &str = "<unknown>";

/// A header, and one line for each volume.
pub fn table(volumes: &[VolumeDirectory]) -> String {
    let row = |VolumeDirectory { record, bytes, path }: &VolumeDirectory| {
        let claim = record.namespace.as_ref().zip(record.claim.as_ref());
        // Escape the names: they come from a claimRef, which the API server does not validate.
        let claim = claim.map(|(namespace, name)| format!("{namespace}/{name}").escape_debug().to_string());
        [claim, bytes.map(size), Some(path.display().to_string())]
            .map(|cell| cell.unwrap_or_else(|| UNKNOWN.to_owned()))
    };
    let rows: Vec<[String; 3]> =
        [["CLAIM", "SIZE", "PATH"].map(str::to_owned)].into_iter().chain(volumes.iter().map(row)).collect();
    let [claim_width, size_width] = [0, 1].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let lines: Vec<String> = rows
        .iter()
        .map(|[claim, size, path]| format!("{claim:claim_width$}   {size:size_width$}   {path}\n"))
        .collect();
    lines.concat()
}

fn size(bytes: u64) -> String {
    let unit = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)]
        .into_iter()
        .find(|(_, unit)| bytes >= *unit);
    unit.map_or_else(|| format!("{bytes} B"), |(name, unit)| format!("{:.1} {name}", bytes as f64 / unit as f64))
}

#[cfg(test)]
mod tests {
    use node::volumes::local::Record;

    use super::*;

    #[test]
    fn table_has_one_line_per_volume() {
        let listed = |claim: Option<&str>, bytes| {
            let record =
                Record { namespace: Some("n".to_owned()), claim: claim.map(str::to_owned), ..Record::default() };
            VolumeDirectory { record, bytes, path: "/s/v".into() }
        };
        let text = table(&[listed(Some("db"), Some(3 << 29)), listed(Some("a\nb"), Some(0)), listed(None, None)]);
        let expected = [
            "CLAIM       SIZE        PATH",
            "n/db        1.5 GiB     /s/v",
            "n/a\\nb      0 B         /s/v",
            "<unknown>   <unknown>   /s/v",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }
}
