//! A hash index of a type's fields by name. Every key of every object is looked up, so the hash uses only the length
//! and the first and last byte. Only the schema's fixed names are inserted, so clients cannot cause collisions.

use super::Field;

/// An open-addressing table of positions in the field list. Invariant: the length is a power of two, and at least half
/// of the slots are [`FREE`].
#[derive(Debug)]
pub(super) struct FieldIndex(Box<[u16]>);

const FREE: u16 = u16::MAX;

impl FieldIndex {
    pub fn new(fields: &[Field]) -> FieldIndex {
        let mut names = FieldIndex(vec![FREE; (4 * fields.len()).next_power_of_two()].into());
        for (field, position) in fields.iter().zip(0..).filter(|(field, _)| !field.is_inline()) {
            let mut index = hash(field.name.as_bytes());
            while names.0[index % names.0.len()] != FREE {
                index += 1;
            }
            names.0[index % names.0.len()] = position;
        }
        names
    }

    /// `fields` must be those that the index was built from.
    #[inline(always)]
    pub fn find<'f>(&self, fields: &'f [Field], name: &[u8]) -> Option<&'f Field> {
        let mut index = hash(name);
        loop {
            let field = fields.get(usize::from(self.0[index & (self.0.len() - 1)]))?;
            if is_equal(field.name.as_bytes(), name) {
                return Some(field);
            }
            index += 1;
        }
    }
}

#[inline(always)]
fn hash(name: &[u8]) -> usize {
    match name {
        // The factors are small primes that spread similar names over the slots.
        [first, .., last] => name.len() * 29 + usize::from(*first) * 11 + usize::from(*last),
        _ => 0,
    }
}

/// Compares short names as two overlapping words, which is faster than a call to `memcmp`.
#[inline(always)]
fn is_equal(lhs: &[u8], rhs: &[u8]) -> bool {
    #[inline(always)]
    fn have_equal_ends<const N: usize>(lhs: &[u8], rhs: &[u8]) -> bool {
        lhs.first_chunk::<N>() == rhs.first_chunk::<N>() && lhs.last_chunk::<N>() == rhs.last_chunk::<N>()
    }
    match lhs.len() {
        length if length != rhs.len() => false,
        4..8 => have_equal_ends::<4>(lhs, rhs),
        8..16 => have_equal_ends::<8>(lhs, rhs),
        16..32 => have_equal_ends::<16>(lhs, rhs),
        _ => lhs == rhs,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_equal_compares_every_byte() {
        for length in 1..40 {
            let name = vec![b'a'; length];
            assert!(is_equal(&name, &name) && !is_equal(&name, &name[1..]));
            for position in 0..length {
                let mut other = name.clone();
                other[position] = b'b';
                assert!(!is_equal(&name, &other), "byte {position} of {length}");
            }
        }
    }
}
