//! Walks, copies and writes trees whose files a pod or an image controls. Backups, moves and images share it.
//!
//! - [`Entry`]: a file and its attributes; [`xattr_name`]: names of attributes that are not UTF-8
//! - [`tree`]: opens files without following symlinks
//! - [`walk`]: lists a tree as entries; [`tree_writer`]: creates them; [`compare`]: checks a tree against them
//! - [`extents`]: the data of a sparse file; [`file_copy`]: brings the copy of a file up to date
//! - [`pass`]: reads a tree that is in use; [`version`]: which files a pass may skip
//! - [`epoch`]: ends all versions after a power loss
//!
//! Invariant: no symlink in a tree is followed.

pub mod compare;
mod entry;
pub mod epoch;
pub mod extents;
pub mod file_copy;
pub mod pass;
pub mod tree;
pub mod tree_writer;
pub mod version;
pub mod walk;
pub mod xattr_name;

pub use self::entry::{Entry, FileVersion, Kind, MAX_EXTENTS, Visitor};
