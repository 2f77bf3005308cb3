//! Preserves `sessionAffinity` entries when the table is replaced, so that an agent restart does not move clients.
//! Pure.

use std::collections::BTreeSet;

use crate::nft::batch::Table;

/// Returns commands that copy affinity entries into the sets that `script` declares. `previous` is nft's listing of the
/// old table.
pub fn carry_over(table: Table<'_>, script: &str, previous: &str) -> String {
    let set_prefix = format!("add set {table} ");
    let sets = script.lines().filter_map(|line| line.strip_prefix(&*set_prefix)?.split(' ').next());
    let sets: BTreeSet<&str> = sets.collect();
    let previous_sets = previous.split("\tset ").skip(1).filter_map(|set| {
        let (name, rest) = set.split_once(" {")?;
        let (body, _) = rest.split_once("\n\t}")?;
        let (_, elements) = body.split_once("elements = {")?;
        Some((name, elements.split_once('}')?.0))
    });
    let carried_over = previous_sets.filter(|(name, _)| sets.contains(name));
    carried_over.map(|(name, clients)| format!("add element {table} {name} {{{clients}}}\n")).collect()
}

/// Returns the script lines that declare affinity sets.
pub fn set_declarations(script: &str) -> impl Iterator<Item = &str> {
    script.split_inclusive('\n').filter(|line| line.starts_with("add set "))
}

#[cfg(test)]
mod tests {
    use api::net::ip_family::Family;

    use super::*;

    #[test]
    fn carries_over_entries_of_remaining_endpoints() {
        let previous = "\
table ip t {
	set hairpin {
		type ipv4_addr . ipv4_addr
		elements = { 10.244.1.2 . 10.244.1.2 }
	}
	set seen-60-a {
		type ipv4_addr
		flags dynamic,timeout
		timeout 1m
		elements = { 10.0.0.1 expires 59s996ms,
			     10.0.0.2 expires 19s996ms }
	}
	set seen-60-b {
		type ipv4_addr
		timeout 1m
	}
	map vip {
		elements = { 10.96.0.1 . tcp . 443 : goto c }
	}
	set seen-60-gone {
		elements = { 10.0.0.3 expires 1s }
	}
}
";
        let script = "add table ip t\nadd set ip t seen-60-a { type ipv4_addr; }\nadd set ip t seen-60-b { type ipv4_addr; }\n\
                      add set ip6 t seen-60-gone { type ipv6_addr; }\n";
        let carried_over =
            "add element ip t seen-60-a { 10.0.0.1 expires 59s996ms,\n\t\t\t     10.0.0.2 expires 19s996ms }\n";
        assert_eq!(carry_over(Table { family: Family::V4, name: "t" }, script, previous), carried_over);
        assert_eq!(set_declarations(script).collect::<String>(), script.replace("add table ip t\n", ""));
    }
}
