//! Trees, which list the entries of one directory. restic's format has each in one blob, however large it is, so they
//! are encoded and parsed an entry at a time, and are in memory only compressed.

mod builder;
mod cursor;
mod encode;

use std::io::{self, BufRead, Read};

use rustic_core::{
    Id,
    repofile::{BlobType, Node},
};
use serde::Deserialize;

pub use self::{builder::TreeBuilder, cursor::Cursor};
use crate::{Error, Result, blobs::Blobs};

/// Iterates over the nodes of a tree, which ascend by name. It ends after an error.
pub struct Nodes {
    id: Id,
    json: Box<dyn BufRead + Send>,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Start,
    AfterNode,
    End,
}

impl Nodes {
    pub fn of(blobs: &Blobs, id: &Id) -> Result<Nodes> {
        Ok(Nodes { id: *id, json: blobs.open(id, BlobType::Tree)?, state: State::Start })
    }

    fn parse_next(&mut self) -> io::Result<Option<Node>> {
        match std::mem::replace(&mut self.state, State::End) {
            State::End => return Ok(None),
            State::Start => {
                self.expect(b"{\"nodes\":")?;
                if self.peek()? == b'n' {
                    return self.expect(b"null}").map(|()| None);
                }
                self.expect(b"[")?;
                if self.peek()? == b']' {
                    return self.expect(b"]}").map(|()| None);
                }
            }
            State::AfterNode if self.peek()? == b']' => return self.expect(b"]}").map(|()| None),
            State::AfterNode => self.expect(b",")?,
        }
        let node = self.parse_node()?;
        self.state = State::AfterNode;
        Ok(Some(node))
    }

    fn parse_node(&mut self) -> io::Result<Node> {
        // A slice parses several times faster, and most nodes end within the buffer.
        let mut buffered = serde_json::Deserializer::from_slice(self.json.fill_buf()?).into_iter::<Node>();
        if let Some(Ok(node)) = buffered.next() {
            let length = buffered.byte_offset();
            self.json.consume(length);
            return Ok(node);
        }
        Ok(Node::deserialize(&mut serde_json::Deserializer::from_reader(self.json.by_ref()))?)
    }

    fn expect(&mut self, text: &[u8]) -> io::Result<()> {
        for byte in text {
            if self.peek()? != *byte {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.json.consume(1);
        }
        Ok(())
    }

    /// Skips white space.
    fn peek(&mut self) -> io::Result<u8> {
        loop {
            let byte = *self.json.fill_buf()?.first().ok_or(io::ErrorKind::UnexpectedEof)?;
            if !byte.is_ascii_whitespace() {
                return Ok(byte);
            }
            self.json.consume(1);
        }
    }
}

impl Iterator for Nodes {
    type Item = Result<Node>;

    fn next(&mut self) -> Option<Result<Node>> {
        self.parse_next().map_err(|_| Error::invalid(format!("tree {}", self.id))).transpose()
    }
}

/// Returns the tree of a directory.
pub fn subtree(node: &Node) -> Option<Id> {
    node.subtree.filter(|_| node.is_dir()).map(|id| *id)
}
