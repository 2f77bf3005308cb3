//! Plans an import or an export. Pure.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    well_known::LAST_APPLIED_ANNOTATION,
};
use serde_json::Value;

use super::{
    classes::{self, Renames},
    clean,
    differences::Differences,
    distribution::Distribution,
    ingress_route::{self, Routing},
    node_ports::PortUsers,
    object::{CRD, GroupKind, ObjectId, defined_kind, group_kind, remove},
    order, ownership, scope,
    select::{self, Reason, Selection},
    volumes::workloads,
    warnings,
};

/// Owns the fields of a new object until the original's managers are restored, so it marks an unfinished copy.
pub const FIELD_MANAGER: &str = "minik8s-import";

#[derive(Default)]
pub struct Options {
    /// Empty for the whole cluster.
    pub namespaces: Vec<String>,
    pub renames: Renames,
}

#[derive(Default)]
pub struct Plan {
    /// In dependency order.
    pub steps: Vec<Step>,
    pub skipped: Vec<(ObjectId, Reason)>,
    /// What becomes of each class that is mapped.
    pub mapped_classes: BTreeMap<ObjectId, String>,
    /// The classes that objects refer to, and that are neither in the plan nor known to be in the target.
    pub missing_classes: BTreeSet<ObjectId>,
    /// Each IngressRoute that is replaced, with its Ingresses.
    pub converted: BTreeMap<ObjectId, Vec<ObjectId>>,
    /// Why each of the others is not.
    pub unconverted: BTreeMap<ObjectId, String>,
    pub differences: Differences,
}

pub struct Step {
    pub id: ObjectId,
    pub action: Action,
    /// Cleaned.
    pub object: Value,
    /// The original's owner references.
    pub owners: Vec<Value>,
    /// The original's `managedFields`, without those of the status.
    pub managers: Vec<Value>,
    pub warnings: Vec<String>,
    /// An Ingress for an IngressRoute. Without those before it, it would get their requests.
    pub is_converted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    /// Adds the user's settings to an unmodified system namespace or default ServiceAccount.
    Configure,
    /// Restores the owners and managers of an object that an interrupted import created.
    Resume,
    Unchanged,
    /// The target has a different object of this name, which is kept.
    Conflict,
    /// The target will not serve this kind in this version.
    Unserved,
}

impl Action {
    pub fn is_write(self) -> bool {
        matches!(self, Action::Create | Action::Configure | Action::Resume)
    }
}

#[derive(Default)]
pub struct Target {
    /// The `apiVersion` and `kind` of each resource.
    pub served: BTreeSet<(String, String)>,
    /// Its classes, nodes, volumes and Ingresses, and its objects of the kinds in the plan.
    pub objects: BTreeMap<ObjectId, Value>,
    pub port_users: PortUsers,
}

impl Target {
    pub fn of_kind(&self, kind: GroupKind<'static>) -> impl Iterator<Item = &Value> {
        self.objects.values().filter(move |object| group_kind(object) == kind)
    }
}

impl Plan {
    /// Plans an import into an empty cluster. [`Plan::compare`] adjusts it to the real one.
    pub fn import(mut objects: Vec<Value>, options: &Options) -> Plan {
        let distribution = Distribution::of(&objects);
        for object in &mut objects {
            if let Some(replacement) = classes::replacement(object, &distribution) {
                *object = replacement;
            }
        }
        let mut plan = Plan::new(select::select(objects), options);
        for step in plan.steps.iter().filter(|step| classes::is_implemented_by_minik8s(&step.object)) {
            let built_in = if group_kind(&step.object) == classes::STORAGE { "local volumes" } else { "ingress" };
            plan.mapped_classes.insert(step.id.clone(), format!("the {built_in} of minik8s, under the same name"));
        }
        plan
    }

    pub fn export(objects: Vec<Value>, mut options: Options) -> Plan {
        let (own_classes, objects): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(classes::is_implemented_by_minik8s);
        let mut selection = select::select(objects);
        for class in &own_classes {
            if matches!(
                (group_kind(class), meta::name(class)),
                (classes::STORAGE, "local") | (classes::INGRESS, "minik8s")
            ) {
                options.renames.entry(ObjectId::of(class)).or_default();
            }
            selection.skipped.push((ObjectId::of(class), Reason::Distribution("minik8s")));
        }
        // Most clusters do not serve HelmCharts. The objects and the records of their releases are exported.
        let charts = selection.kept.extract_if(.., |object| group_kind(object).0 == "helm.cattle.io");
        selection.skipped.extend(charts.map(|it| (ObjectId::of(&it), Reason::Distribution("the Helm controller"))));
        let mut plan = Plan::new(selection, &options);
        for step in &mut plan.steps {
            meta::unset_annotation(&mut step.object, LAST_APPLIED_ANNOTATION);
            if meta::annotations(&step.object).is_some_and(serde_json::Map::is_empty) {
                meta::unset(&mut step.object, "annotations");
            }
        }
        plan
    }

    fn new(Selection { mut kept, skipped }: Selection, Options { namespaces, renames }: &Options) -> Plan {
        if !namespaces.is_empty() {
            scope::restrict(&mut kept, namespaces);
        }
        kept.retain(|object| renames.get(&ObjectId::of(object)).is_none_or(|name| name == meta::name(object)));
        let copied: BTreeSet<ObjectId> = kept.iter().map(ObjectId::of).collect();
        let mut plan = Plan { skipped, ..Plan::default() };
        for object in kept {
            let mut step = Step::new(object, &copied);
            for mut class in classes::rename(&mut step.object, renames) {
                if let Some(name) = renames.get(&class) {
                    let description = if name.is_empty() { "the default class" } else { name };
                    plan.mapped_classes.insert(class.clone(), description.to_owned());
                    class.name.clone_from(name);
                }
                let is_everywhere =
                    matches!(class.name.as_str(), "" | "system-cluster-critical" | "system-node-critical");
                if !is_everywhere && !copied.contains(&class) && !classes::is_static_storage(&step.object) {
                    plan.missing_classes.insert(class);
                }
            }
            plan.steps.push(step);
        }
        plan
    }

    /// Replaces IngressRoutes with Ingresses, unless the target has or gets their CRD, and so its own Traefik.
    pub fn convert_ingress_routes(&mut self, routing: &Routing, target: &Target) {
        let crds = self.steps.iter().filter(|step| group_kind(&step.object) == CRD);
        let defined = BTreeSet::from_iter(crds.map(|step| defined_kind(&step.object)));
        let routes = self.steps.iter().filter(|step| {
            ingress_route::is_kind(&step.object)
                && !defined.contains(&group_kind(&step.object))
                && !target.served.contains(&step.version_kind())
        });
        let selected = BTreeSet::from_iter(routes.map(|step| step.id.clone()));
        let mut ingresses = Vec::new();
        for (id, conversion) in routing.convert(&selected, &target.objects) {
            match conversion {
                Ok(converted) => {
                    self.steps.retain(|step| step.id != id);
                    self.converted.insert(id, converted.iter().map(|it| ObjectId::of(&it.ingress)).collect());
                    ingresses.extend(converted);
                }
                Err(reason) => {
                    self.unconverted.insert(id, reason);
                }
            }
        }
        ingresses.sort_by_key(|converted| Reverse(converted.priority));
        let steps =
            ingresses.into_iter().map(|it| Step { is_converted: true, ..Step::new(it.ingress, &BTreeSet::new()) });
        self.steps.extend(steps);
        self.steps.sort_by_key(|step| order::stage(&step.object));
    }

    /// Chooses each step's action, and gives up the node ports that other Services have in the target.
    pub fn compare(&mut self, Target { served, objects, port_users }: &Target) {
        let mut served = served.clone();
        self.missing_classes.retain(|class| !objects.contains_key(class));
        let mut reallocated = BTreeSet::new();
        for step in &mut self.steps {
            let taken: Vec<u64> =
                clean::node_ports(&step.object).filter(|port| port_users.is_taken(&step.object, *port)).collect();
            for port in clean::release_node_ports(&mut step.object, &|port| taken.contains(&port)) {
                step.warnings.push(format!("node port {port} is in use; the Service gets another"));
                reallocated.insert(step.id.clone());
            }
            step.action = match objects.get(&step.id) {
                Some(existing) => step.action_for(existing),
                None if served.contains(&step.version_kind()) => Action::Create,
                None => Action::Unserved,
            };
            if group_kind(&step.object) == CRD && step.action != Action::Conflict {
                let (group, kind) = defined_kind(&step.object);
                let versions = items(&step.object["spec"], "versions").iter().map(|it| str_field(it, "name"));
                served.extend(versions.map(|version| (format!("{group}/{version}"), kind.to_owned())));
            }
        }
        // A newly allocated port must not be one that a later Service asks for.
        self.steps.sort_by_key(|step| (order::stage(&step.object), reallocated.contains(&step.id)));
    }
}

impl Step {
    fn new(mut object: Value, copied: &BTreeSet<ObjectId>) -> Step {
        let owners = meta::owner_references(&object).to_vec();
        let managers = ownership::managers(&object, FIELD_MANAGER);
        let volume = non_empty_str(&object["spec"], "volumeName")
            .filter(|_| group_kind(&object) == ("", "PersistentVolumeClaim"))
            .map(|name| ObjectId::new(("", "PersistentVolume"), "", name));
        workloads::undo_stop(&mut object);
        clean::clean(&mut object);
        // `clean` has only the claim to go by. A claim stays bound exactly if its volume is copied.
        match volume {
            Some(volume) if copied.contains(&volume) => object["spec"]["volumeName"] = volume.name.into(),
            Some(_) => remove(&mut object, "/spec", &["volumeName"]),
            None => {}
        }
        let warnings = warnings::about(&object).into_iter().map(str::to_owned).collect();
        Step {
            id: ObjectId::of(&object),
            action: Action::Create,
            object,
            owners,
            managers,
            warnings,
            is_converted: false,
        }
    }

    pub fn version_kind(&self) -> (String, String) {
        (str_field(&self.object, "apiVersion").to_owned(), self.id.kind.clone())
    }

    pub fn action_for(&self, existing: &Value) -> Action {
        if meta::deletion_timestamp(existing).is_some() {
            Action::Conflict
        } else if ownership::is_unfinished(existing, FIELD_MANAGER) {
            Action::Resume
        } else if is_equivalent(&self.object, existing) {
            Action::Unchanged
        } else if select::is_unmodified_default(existing) {
            Action::Configure
        } else {
            Action::Conflict
        }
    }
}

pub(super) fn is_equivalent(desired: &Value, actual: &Value) -> bool {
    let kind = group_kind(actual);
    // An additional rule or selector changes what a NetworkPolicy allows.
    is_subset(desired, actual, kind == ("", "Pod"))
        && (kind != ("networking.k8s.io", "NetworkPolicy") || is_subset(&actual["spec"], &desired["spec"], false))
}

/// Whether `actual` has everything in `desired`. Defaults and admission add fields, and append to the lists of a pod.
fn is_subset(desired: &Value, actual: &Value, lists_can_grow: bool) -> bool {
    match desired {
        Value::Null => true,
        Value::Object(fields) => fields.iter().all(|(key, value)| is_subset(value, &actual[key], lists_can_grow)),
        Value::Array(items) if actual.as_array().map_or(0, Vec::len) < items.len() => false,
        Value::Array(items) if !lists_can_grow && !actual[items.len()].is_null() => false,
        Value::Array(items) => {
            items.iter().enumerate().all(|(index, item)| is_subset(item, &actual[index], lists_can_grow))
        }
        _ => desired == actual,
    }
}
