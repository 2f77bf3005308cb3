//! The NamespaceExists admission plugin. It matters only where NamespaceLifecycle is disabled.

use kinds::{catalog::core, status::Status};

use crate::{admission::context::AdmissionContext, registry::change::Change, storage::keys};

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let namespaces = core("namespaces");
    let namespace = &change.write.target.namespace;
    if change.kind.namespaced() && !change.state.contains(&keys::object(namespaces, "", namespace)) {
        return Err(Status::not_found(namespaces, namespace));
    }
    Ok(())
}
