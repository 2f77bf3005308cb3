//! Keeps nft from reading the tables of other programs. Pure.
//!
//! nft loads the sets of all tables before it evaluates a script, and older versions, such as 1.0.6, crash on a set
//! that nft 1.1.3 has written. If the script's last command lists a table, nft loads only that table.

use api::net::ip_family::Family;

use crate::nft::netlink::AddressFamily;

/// How to apply a script without loading other tables.
#[derive(Debug, PartialEq, Eq)]
pub enum Scoped<'a> {
    /// Append this command to the script.
    Append(String),
    /// The script only deletes these tables, so none is left to list. Delete them over netlink.
    Delete(Vec<(AddressFamily, &'a str)>),
}

/// Plans a script. It may change one existing table, and any number of tables that it declares in full.
pub fn plan(script: &str) -> Scoped<'_> {
    let mut deleted = Vec::new();
    for line in script.lines() {
        let words: Vec<&str> = line.split_whitespace().take(4).collect();
        match *words {
            ["add", "table", ..] => {}
            ["delete", "table", family, name] => deleted.extend(address_family(family).map(|family| (family, name))),
            ["table", family, name, "{"] | ["add" | "delete" | "flush", _, family, name] => {
                return Scoped::Append(format!("\nlist table {family} {name}\n"));
            }
            _ => {}
        }
    }
    Scoped::Delete(deleted)
}

fn address_family(keyword: &str) -> Option<AddressFamily> {
    match keyword {
        "ip" => Some(AddressFamily::Ip(Family::V4)),
        "ip6" => Some(AddressFamily::Ip(Family::V6)),
        "bridge" => Some(AddressFamily::Bridge),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_a_table_that_outlives_the_script() {
        let list = |table: &str| Scoped::Append(format!("\nlist table {table}\n"));
        let (v4, v6) = (AddressFamily::Ip(Family::V4), AddressFamily::Ip(Family::V6));
        for (script, expected) in [
            ("add element ip t vip { 10.96.0.1 . tcp . 443 : goto c }\n", list("ip t")),
            ("flush chain inet filter c\ndelete chain inet filter c\n", list("inet filter")),
            (
                "add table ip t\ndelete table ip t\nadd table ip6 t\ndelete table ip6 t\ntable ip6 t {\n}\n",
                list("ip6 t"),
            ),
            ("add table ip t\ndelete table ip t\ndelete table ip6 u\n", Scoped::Delete(vec![(v4, "t"), (v6, "u")])),
        ] {
            assert_eq!(plan(script), expected, "{script}");
        }
    }
}
