//! A part of an encoded list, which refers to bytes that are already in memory instead of copying them. A large list
//! thus waits for its client in a fraction of its size.

#[derive(Default)]
pub struct Chunk {
    /// The encoding without the referenced bytes.
    pub(crate) literals: Vec<u8>,
    pub(crate) references: References,
    /// How many objects it was encoded from, including invalid ones.
    pub(crate) object_count: usize,
}

#[derive(Default)]
pub(crate) struct References {
    /// In the order of their offsets.
    entries: Vec<Reference>,
    /// The sum of the entries' lengths.
    bytes: usize,
}

/// Chunks are far smaller than 4 GiB.
struct Reference {
    /// Where it belongs in the literals.
    offset: u32,
    length: u32,
    source: Source,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Source {
    /// Starts this far back in the expanded chunk, and ends before the reference.
    Earlier { distance: u32 },
    /// A part of an object's JSON. Only objects of at most 16 KiB have references.
    Object { index: u32, start: u16 },
}

impl Chunk {
    pub fn expanded_bytes(&self) -> usize {
        self.literals.len() + self.references.bytes
    }

    pub fn memory_bytes(&self) -> usize {
        self.literals.capacity() + self.references.entries.capacity() * size_of::<Reference>()
    }

    /// Returns the encoding. `objects` must be those that the chunk was encoded from.
    pub fn expand(&self, objects: &[&[u8]]) -> Vec<u8> {
        let (mut out, mut offset) = (Vec::with_capacity(self.expanded_bytes()), 0);
        for reference in &self.references.entries {
            out.extend_from_slice(&self.literals[offset..reference.offset as usize]);
            offset = reference.offset as usize;
            let range = |start| start..start + reference.length as usize;
            match reference.source {
                Source::Earlier { distance } => out.extend_from_within(range(out.len() - distance as usize)),
                Source::Object { index, start } => out.extend_from_slice(&objects[index as usize][range(start.into())]),
            }
        }
        out.extend_from_slice(&self.literals[offset..]);
        out
    }

    /// Removes the literals from `offset` on, and the references that follow any of them.
    pub(crate) fn truncate(&mut self, offset: usize) {
        self.literals.truncate(offset);
        while let Some(reference) = self.references.entries.pop_if(|reference| reference.offset as usize > offset) {
            self.references.bytes -= reference.length as usize;
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.literals.shrink_to_fit();
        self.references.entries.shrink_to_fit();
    }
}

impl References {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a reference, or extends the last one if this continues it.
    #[inline]
    pub fn push(&mut self, offset: u32, length: u32, source: Source) {
        self.bytes += length as usize;
        if let (Some(last), Source::Earlier { distance }) = (self.entries.last_mut(), source)
            && (last.offset, last.source) == (offset, source)
            && last.length + length <= distance
        {
            last.length += length;
        } else {
            self.entries.push(Reference { offset, length, source });
        }
    }
}
