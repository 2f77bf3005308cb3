//! Encodes a node to the same bytes as restic, which rewrites only such trees. Pure.

use std::io::{self, Write};

use base64::{Engine, prelude::BASE64_STANDARD};
use rustic_core::repofile::{Node, NodeType};

pub fn write_node(out: &mut impl Write, node: &Node) -> io::Result<()> {
    let Node { name, node_type, meta, content, subtree } = node;
    let type_name = match node_type {
        NodeType::File => "file",
        NodeType::Dir => "dir",
        NodeType::Symlink { .. } => "symlink",
        NodeType::Dev { .. } => "dev",
        NodeType::Chardev { .. } => "chardev",
        NodeType::Fifo => "fifo",
        NodeType::Socket => "socket",
    };
    write!(out, r#"{{"name":{},"type":"{type_name}""#, string(&escape_unprintable(name)))?;
    write_unless_zero(out, "mode", meta.mode.unwrap_or(0).into())?;
    for (field, time) in [("mtime", meta.mtime), ("atime", meta.atime), ("ctime", meta.ctime)] {
        write!(out, r#","{field}":"{}""#, time.unwrap_or_default())?;
    }
    write!(out, r#","uid":{},"gid":{}"#, meta.uid.unwrap_or(0), meta.gid.unwrap_or(0))?;
    let numbers = [("inode", meta.inode), ("device_id", meta.device_id), ("size", meta.size), ("links", meta.links)];
    for (field, number) in numbers {
        write_unless_zero(out, field, number)?;
    }
    if let NodeType::Symlink { linktarget, linktarget_raw } = node_type {
        write!(out, r#","linktarget":{}"#, string(linktarget))?;
        if let Some(raw) = linktarget_raw {
            write!(out, r#","linktarget_raw":"{}""#, BASE64_STANDARD.encode(raw))?;
        }
    }
    for (position, attribute) in meta.extended_attributes.iter().enumerate() {
        let start = if position == 0 { r#","extended_attributes":["# } else { "," };
        let value = BASE64_STANDARD.encode(attribute.value.as_deref().unwrap_or_default());
        write!(out, r#"{start}{{"name":{},"value":"{value}"}}"#, string(&attribute.name))?;
    }
    if !meta.extended_attributes.is_empty() {
        out.write_all(b"]")?;
    }
    if let NodeType::Dev { device } | NodeType::Chardev { device } = node_type {
        write_unless_zero(out, "device", *device)?;
    }
    if let Some(chunks) = content {
        out.write_all(br#","content":["#)?;
        for (position, chunk) in chunks.iter().enumerate() {
            write!(out, r#"{}"{}""#, if position == 0 { "" } else { "," }, chunk.to_hex().as_str())?;
        }
        out.write_all(b"]")?;
    } else {
        out.write_all(br#","content":null"#)?;
    }
    if let Some(tree) = subtree {
        write!(out, r#","subtree":"{}""#, tree.to_hex().as_str())?;
    }
    out.write_all(b"}")
}

fn write_unless_zero(out: &mut impl Write, field: &str, number: u64) -> io::Result<()> {
    if number == 0 { Ok(()) } else { write!(out, r#","{field}":{number}"#) }
}

/// Go also escapes what is special in HTML and JavaScript.
fn string(text: &str) -> String {
    let json = serde_json::Value::from(text).to_string();
    replace(&json, |it| matches!(it, '<' | '>' | '&' | '\u{2028}' | '\u{2029}'), |code| format!("\\u{code:04x}"))
}

/// Completes the library's imitation of Go's `strconv.Quote`, for the control, space and common format characters.
fn escape_unprintable(name: &str) -> String {
    let is_unprintable = |it: char| {
        let is_format = matches!(it, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{feff}');
        it != ' ' && (it.is_control() || it.is_whitespace() || is_format)
    };
    replace(name, is_unprintable, |code| if code < 0x80 { format!("\\x{code:02x}") } else { format!("\\u{code:04x}") })
}

fn replace(text: &str, is_special: impl Fn(char) -> bool, escape: impl Fn(u32) -> String) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_special(character) {
            escaped.push_str(&escape(character.into()));
        } else {
            escaped.push(character);
        }
    }
    escaped
}
