//! Lets `?` convert an error into that of a crate which does not depend on the error's crate.

/// Marks an error that `Target` may take as a boxed `dyn Error`. Implement it for every `Target`.
///
/// The parameter exists for coherence: only with a local type in the bound may a crate have both
/// `impl<E: OpaqueError<Local>> From<E> for Local` and `impl From<io::Error> for Local`.
pub trait OpaqueError<Target>: std::error::Error + Send + Sync + 'static {}
