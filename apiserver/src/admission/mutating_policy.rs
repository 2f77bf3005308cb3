//! Applies the mutations of a MutatingAdmissionPolicy.

use api::{
    json::str_field,
    patch::{self, PatchKind},
    schema::{self, decode_error::strict_message},
};
use cel::{Activation, Program};
use kinds::{kind::Kind, managed_fields, rules};
use serde_json::Value;

#[derive(Debug)]
pub struct Mutation {
    patch: Patch,
    program: Result<Program, String>,
}

#[derive(Clone, Copy, Debug)]
enum Patch {
    /// `ApplyConfiguration`.
    Apply,
    /// `JSONPatch`.
    Json,
}

impl Mutation {
    pub fn read(spec: &Value) -> Mutation {
        let (patch, source) = match str_field(spec, "patchType") {
            "JSONPatch" => (Patch::Json, &spec["jsonPatch"]),
            _ => (Patch::Apply, &spec["applyConfiguration"]),
        };
        Mutation { patch, program: Program::parse(str_field(source, "expression")) }
    }

    /// Applies the mutation. Fails if it adds an unknown field or one of the wrong type.
    pub fn apply(&self, kind: &Kind, object: Value, activation: &Activation) -> Result<Value, String> {
        let program = self.program.as_ref().map_err(Clone::clone)?;
        let evaluated = activation.eval_json(program).map_err(|error| error.to_string())?;
        // A subresource body may have a different kind.
        let is_other_kind = !["", &*kind.kind].contains(&str_field(&object, "kind"));
        let body_schema =
            schema::by_kind(str_field(&object, "apiVersion"), str_field(&object, "kind")).filter(|_| is_other_kind);
        let message = body_schema.unwrap_or(&kind.schema);
        let mutated = match self.patch {
            Patch::Json => match patch::apply(PatchKind::Json, message, object.clone(), &evaluated) {
                // A failed `test` operation means that the patch does not apply.
                Err(patch::Error::TestFailed { .. }) => return Ok(object),
                patched => patched.map_err(|error| error.to_string())?,
            },
            Patch::Apply if !evaluated.is_object() => return Err("an ApplyConfiguration must be an object".to_owned()),
            Patch::Apply => managed_fields::merge_untracked(message, &object, &evaluated).map_err(|path| {
                format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {path}")
            })?,
        };
        let unknown = rules::decode(message, &mut mutated.clone()).map_err(|error| error.to_string())?;
        strict_message(&unknown, &[]).map_or(Ok(mutated), Err)
    }
}

#[cfg(test)]
mod tests {
    use kinds::catalog::core;
    use serde_json::json;

    use super::*;

    #[test]
    fn applies_valid_mutations_and_rejects_others() {
        let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let activation = Activation::new([("object", &pod)]);
        let spec = |spec: &str| ("ApplyConfiguration", format!("Object{{spec: Object.spec{{{spec}}}}}"));
        let patch = |patch: &str| ("JSONPatch", format!("[JSONPatch{{{patch}}}]"));
        for ((kind, expression), want) in [
            (
                spec("containers: object.spec.containers.map(c, Object.spec.containers{name: c.name, tty: true})"),
                Some(json!({"containers": [{"name": "c", "image": "i", "tty": true}]})),
            ),
            (spec("containers: [Object.spec.containers{name: 'c', args: ['a']}]"), None),
            (spec("containers: object.spec.none"), None),
            (
                patch("op: 'replace', path: '/spec/containers/0/image', value: 'j'"),
                Some(json!({"containers": [{"name": "c", "image": "j"}]})),
            ),
            (patch("op: 'remove', path: '/spec/none'"), None),
            (patch("op: 'test', path: '/metadata/name', value: 'b'"), Some(pod["spec"].clone())),
            (spec("nodeNam: 'a'"), None),
            (spec("containers: [Object.spec.container{name: 'c', tty: true}]"), None),
            (spec("activeDeadlineSeconds: '5'"), None),
            (patch("op: 'add', path: '/metadata/lables', value: {'a': 'b'}"), None),
            (("ApplyConfiguration", "1".to_owned()), None),
        ] {
            let source = json!({"expression": expression});
            let mutation =
                Mutation::read(&json!({"patchType": kind, "applyConfiguration": source, "jsonPatch": source}));
            let mutated = mutation.apply(core("pods"), pod.clone(), &activation);
            assert_eq!(mutated.map(|pod| pod["spec"].clone()).ok(), want, "{expression}");
        }
    }
}
