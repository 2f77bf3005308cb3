//! Sets of an indexed Job's completion indexes: `1,3-5,7`.

use std::fmt::{Display, Formatter};

/// Sorted inclusive ranges. Invariant: no two overlap or are adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(Vec<(i64, i64)>);

impl Indexes {
    /// Returns `None` if the list is malformed or an index is out of range.
    pub fn parse(text: &str, completions: i64) -> Option<Indexes> {
        let mut runs: Vec<(i64, i64)> = Vec::new();
        for run in text.split(',').filter(|_| !text.is_empty()) {
            let (first, last) = run.split_once('-').unwrap_or((run, run));
            let (first, last) = (first.parse().ok()?, last.parse().ok()?);
            let follows = runs.last().is_none_or(|(_, previous_last)| *previous_last < first);
            if !follows || last >= completions || first > last || (first == last && run.contains('-')) {
                return None;
            }
            match runs.last_mut() {
                Some((_, previous_last)) if *previous_last + 1 == first => *previous_last = last,
                _ => runs.push((first, last)),
            }
        }
        Some(Indexes(runs))
    }

    pub fn count(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub fn overlaps(&self, other: &Indexes) -> bool {
        self.intersection_size(other) > 0
    }

    /// Returns the position of the range that holds `index`, or as `Err` the position at which to insert such a range.
    fn find(&self, index: i64) -> Result<usize, usize> {
        let position = self.0.partition_point(|(_, last)| *last < index);
        if self.0.get(position).is_some_and(|(first, _)| *first <= index) { Ok(position) } else { Err(position) }
    }

    pub fn contains(&self, index: i64) -> bool {
        self.find(index).is_ok()
    }

    /// Returns the size of the intersection.
    pub fn intersection_size(&self, other: &Indexes) -> i64 {
        let shared = |&(first, last): &(i64, i64)| -> i64 {
            let (Ok(from) | Err(from)) = other.find(first);
            let runs = other.0[from..].iter().take_while(|run| run.0 <= last);
            runs.map(|run| last.min(run.1) + 1 - first.max(run.0)).sum()
        };
        self.0.iter().map(shared).sum()
    }

    /// The first index from `index` on that is not in the set.
    pub fn next_absent(&self, index: i64) -> i64 {
        self.find(index).map_or(index, |position| self.0[position].1 + 1)
    }

    pub fn insert(&mut self, index: i64) {
        let Err(position) = self.find(index) else { return };
        let follows = position > 0 && self.0[position - 1].1 + 1 == index;
        let precedes = self.0.get(position).is_some_and(|(first, _)| index + 1 == *first);
        match (follows, precedes) {
            (true, true) => self.0[position - 1].1 = self.0.remove(position).1,
            (true, false) => self.0[position - 1].1 = index,
            (false, true) => self.0[position].0 = index,
            (false, false) => self.0.insert(position, (index, index)),
        }
    }

    /// Removes the indexes from `end` on.
    pub fn truncate(&mut self, end: i64) {
        self.0.retain(|(first, _)| *first < end);
        if let Some((_, last)) = self.0.last_mut() {
            *last = (*last).min(end - 1);
        }
    }
}

impl Display for Indexes {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let runs = self.0.iter().map(|(first, last)| match last - first {
            0 => first.to_string(),
            1 => format!("{first},{last}"),
            _ => format!("{first}-{last}"),
        });
        f.write_str(&runs.collect::<Vec<String>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_increasing_indexes() {
        let parse = |text| Indexes::parse(text, 9);
        for text in ["", "0", "0,1", "0-2", "0,2-4,8"] {
            assert_eq!(parse(text).unwrap().to_string(), text);
        }
        assert_eq!(parse("0,2-4").unwrap().count(), 4);
        for text in ["9", "2-9", "1,1", "2,1", "3-3", "4-2", "-1", "1-2-3", "a", "1,", " 1"] {
            assert_eq!(parse(text), None, "{text}");
        }
        let indexes = parse("0,2-4").unwrap();
        assert!(indexes.overlaps(&parse("1,2").unwrap()) && !indexes.overlaps(&parse("1,5-6").unwrap()));
        assert_eq!(
            (indexes.intersection_size(&parse("0,3-8").unwrap()), indexes.intersection_size(&parse("1").unwrap())),
            (3, 0)
        );
        for (end, count) in [(3, 2), (9, 4)] {
            let mut truncated = indexes.clone();
            truncated.truncate(end);
            assert_eq!(truncated.count(), count);
        }
    }

    #[test]
    fn insert_merges_adjacent_ranges() {
        let mut indexes = Indexes::default();
        for (index, text) in [(3, "3"), (5, "3,5"), (3, "3,5"), (4, "3-5"), (0, "0,3-5"), (2, "0,2-5"), (6, "0,2-6")] {
            indexes.insert(index);
            assert_eq!(indexes.to_string(), text);
        }
        assert!(indexes.contains(4) && !indexes.contains(1) && !indexes.contains(7));
    }

    #[test]
    fn comparison_of_long_lists_is_not_quadratic() {
        let every_fourth = |from: i64| Indexes((0..200_000).map(|nth| (4 * nth + from, 4 * nth + from)).collect());
        let (first_set, other) = (every_fourth(0), every_fourth(2));
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            sender
                .send((
                    first_set.overlaps(&other),
                    first_set.intersection_size(&other),
                    first_set.intersection_size(&first_set),
                ))
                .is_ok()
        });
        assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(30)), Ok((false, 0, 200_000)));
    }
}
