//! Pod network counters from `/proc/PID/net/dev` (proc(5)).

/// Bounds metric cardinality; ordinary pods have far fewer.
const MAX_INTERFACES: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub received: Counters,
    pub sent: Counters,
}

/// Cumulative since the interface was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

/// Returns the interfaces in a process's network namespace, except loopback.
pub fn of_process(pid: i32) -> Vec<Interface> {
    parse(&std::fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default())
}

fn parse(list: &str) -> Vec<Interface> {
    let interface = |line: &str| {
        let (name, numbers) = line.rsplit_once(':')?;
        let numbers: Vec<u64> = numbers.split_whitespace().map_while(|number| number.parse().ok()).collect();
        let counters = |first_column: usize| {
            let &[bytes, packets, errors, dropped] = numbers.get(first_column..)?.first_chunk()?;
            Some(Counters { bytes, packets, errors, dropped })
        };
        // A line has eight receive columns, then eight transmit columns.
        Some(Interface { name: name.trim().to_owned(), received: counters(0)?, sent: counters(8)? })
    };
    list.lines().filter_map(interface).filter(|interface| interface.name != "lo").take(MAX_INTERFACES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_net_dev() {
        let list = "Inter-|   Receive\n face |bytes    packets\n    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  \
                    eth0:12345678901 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n short: 1 2 3 4\n";
        let received = Counters { bytes: 12_345_678_901, packets: 2, errors: 3, dropped: 4 };
        let sent = Counters { bytes: 5, packets: 6, errors: 7, dropped: 8 };
        assert_eq!(parse(list), [Interface { name: "eth0".to_owned(), received, sent }]);
    }
}
