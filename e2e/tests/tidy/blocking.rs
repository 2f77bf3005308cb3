//! No async code of the node calls the file system, whether directly or through other functions. Any such call can
//! hang, and with it all tasks of its thread.
//!
//! Calls are followed by name. So a method is missed if its name is one word or is ambiguous, unless `self` receives it.

use std::{fs, mem};

use syn::{
    Attribute, Block, Expr, Signature,
    visit::{self, Visit},
};

use crate::{ALLOWED_DEPENDENCIES, files, root};

/// In the documentation of a function or module: it uses only `/proc`, `/sys` and the run directory, or is in no task.
const EXEMPTIONS: [&str; 2] = ["Touches no disk", "Runs on the main thread"];
/// No other task waits for the arguments of these.
const OFFLOADERS: [&str; 5] = ["block_in_place", "blocking", "for_request", "in_place", "spawn_blocking"];
const BLOCKING_OWNERS: [&str; 6] = ["AtomicFile", "DirBuilder", "File", "OpenOptions", "fs", "statvfs"];
const BLOCKING_NAMES: [&str; 8] =
    ["canonicalize", "exists", "read_dir", "read_link", "statvfs", "symlink_metadata", "sync_all", "try_exists"];

#[derive(Default)]
struct Function {
    file: String,
    /// The type of a method, or else the module.
    owner: String,
    name: String,
    is_method: bool,
    calls: Vec<Call>,
}

struct Call {
    owner: Option<String>,
    name: String,
    is_method: bool,
    is_in_task: bool,
}

#[derive(Default)]
struct Collector {
    functions: Vec<Function>,
    file: String,
    owner: String,
    calls: Vec<Call>,
    is_in_task: bool,
    is_awaited: bool,
}

#[test]
fn tasks_of_the_node_never_wait_for_a_disk() {
    let mut collector = Collector::default();
    // The ingress proxy is a process of its own.
    let folders = ALLOWED_DEPENDENCIES.iter().map(|(folder, ..)| *folder);
    let folders = folders.filter(|folder| folder.starts_with("node") && *folder != "node/ingress");
    for path in folders.flat_map(|folder| files(&root().join(folder).join("src"), "rs")) {
        let file = path.strip_prefix(root()).expect("a file of the workspace").to_string_lossy();
        // A shim is a process of its own, for one pod.
        if !["tests", "fuzz", "src/shim.rs", "src/shim/"].iter().any(|part| file.contains(part)) {
            collector.add(&file, &fs::read_to_string(&path).expect("a source file"));
        }
    }
    let found = collector.violations().join("\n");
    assert!(found.is_empty(), "use `blocking::in_place`, or document which of {EXEMPTIONS:?} holds:\n{found}");
}

#[test]
fn indirect_calls_are_found() {
    let mut collector = Collector::default();
    collector.add("checkpoint.rs", "fn save() { fs::write() }");
    collector.add("worker.rs", "async fn bad() { checkpoint::save() } async fn good() { in_place(|| save()) }");
    assert_eq!(collector.violations(), ["worker.rs: bad > save > write"]);
}

#[test]
fn calls_into_another_crate_are_found() {
    let mut collector = Collector::default();
    collector.add("node/volume-protocol/src/lib.rs", "fn save() { fs::write() }");
    collector.add("worker.rs", "async fn bad() { volume_protocol::save() }");
    assert_eq!(collector.violations(), ["worker.rs: bad > save > write"]);
}

impl Collector {
    fn add(&mut self, file: &str, source: &str) {
        let syntax = syn::parse_file(source).expect(file);
        self.file = file.to_owned();
        // Callers name the root of a crate by the crate's folder.
        let module = file.trim_end_matches("/src/lib.rs").trim_end_matches(".rs");
        self.owner = module.rsplit('/').next().unwrap_or_default().replace('-', "_");
        if !is_exempt(&syntax.attrs) {
            self.visit_file(&syntax);
        }
    }

    fn violations(&self) -> Vec<String> {
        let mut found = Vec::new();
        for function in &self.functions {
            let calls = function.calls.iter().filter(|call| call.is_in_task);
            let chains = calls.filter_map(|call| self.chain(function, call, &mut Vec::new()));
            found.extend(chains.map(|chain| format!("{}: {} > {chain}", function.file, function.name)));
        }
        found.sort();
        found.dedup();
        found
    }

    /// Returns the names through which a call reaches the file system.
    fn chain(&self, caller: &Function, call: &Call, visited: &mut Vec<usize>) -> Option<String> {
        let has_blocking_owner = call.owner.as_deref().is_some_and(|owner| BLOCKING_OWNERS.contains(&owner));
        if BLOCKING_NAMES.contains(&call.name.as_str()) || (has_blocking_owner && !call.name.starts_with("from")) {
            return Some(call.name.clone());
        }
        let index = self.resolve(caller, call).filter(|index| !visited.contains(index))?;
        visited.push(index);
        let callee = &self.functions[index];
        let mut calls = callee.calls.iter().filter(|call| !call.is_in_task);
        Some(format!("{} > {}", call.name, calls.find_map(|next| self.chain(callee, next, visited))?))
    }

    fn resolve(&self, caller: &Function, call: &Call) -> Option<usize> {
        let is_match = |function: &Function| match &call.owner {
            Some(owner) => *owner == function.owner,
            None if call.is_method => function.is_method && call.name.contains('_'),
            None => function.owner.starts_with(char::is_lowercase),
        };
        let mut candidates = Vec::from_iter(self.functions.iter().enumerate());
        candidates.retain(|(_, function)| function.name == call.name && is_match(function));
        // One word without a path is more likely a closure than an import.
        if candidates.len() > 1 || (call.owner.is_none() && !call.name.contains('_')) {
            candidates.retain(|(_, function)| function.file == caller.file);
        }
        candidates.first().map(|(index, _)| *index)
    }

    fn add_function(&mut self, attributes: &[Attribute], signature: &Signature, body: &Block) {
        let outer_calls = mem::take(&mut self.calls);
        let was_in_task = mem::replace(&mut self.is_in_task, signature.asyncness.is_some());
        if !is_exempt(attributes) {
            self.visit_block(body);
        }
        self.is_in_task = was_in_task;
        self.functions.push(Function {
            file: self.file.clone(),
            owner: self.owner.clone(),
            name: signature.ident.to_string(),
            is_method: signature.receiver().is_some(),
            calls: mem::replace(&mut self.calls, outer_calls),
        });
    }

    fn call_of(&self, expression: &Expr) -> Option<Call> {
        let is_in_task = self.is_in_task;
        match expression {
            Expr::Call(call) => {
                let Expr::Path(callee) = &*call.func else { return None };
                let mut names = callee.path.segments.iter().rev().map(|segment| segment.ident.to_string());
                let name = names.next()?;
                let owner = names.next().map(|owner| if owner == "Self" { self.owner.clone() } else { owner });
                names.all(|name| name != "tokio").then_some(Call { owner, name, is_method: false, is_in_task })
            }
            Expr::MethodCall(call) => {
                let is_on_self = matches!(&*call.receiver, Expr::Path(it) if it.path.is_ident("self"));
                let owner = is_on_self.then(|| self.owner.clone());
                Some(Call { owner, name: call.method.to_string(), is_method: true, is_in_task })
            }
            _ => None,
        }
    }
}

impl Visit<'_> for Collector {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        if module.ident != "tests" {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        let syn::Type::Path(ty) = &*item.self_ty else { return };
        let module = mem::replace(&mut self.owner, ty.path.segments[0].ident.to_string());
        visit::visit_item_impl(self, item);
        self.owner = module;
    }

    fn visit_item_fn(&mut self, item: &syn::ItemFn) {
        self.add_function(&item.attrs, &item.sig, &item.block);
    }

    fn visit_impl_item_fn(&mut self, item: &syn::ImplItemFn) {
        self.add_function(&item.attrs, &item.sig, &item.block);
    }

    fn visit_expr(&mut self, expression: &Expr) {
        let is_awaited = mem::replace(&mut self.is_awaited, matches!(expression, Expr::Await(_)));
        match self.call_of(expression) {
            Some(call) if OFFLOADERS.contains(&call.name.as_str()) => return,
            Some(call) if !is_awaited => self.calls.push(call),
            _ => {}
        }
        let was_in_task = self.is_in_task;
        match expression {
            // A `move` closure is work for another thread.
            Expr::Closure(closure) if closure.capture.is_some() => return,
            Expr::Async(_) => self.is_in_task = true,
            _ => {}
        }
        visit::visit_expr(self, expression);
        self.is_in_task = was_in_task;
    }
}

fn is_exempt(attributes: &[Attribute]) -> bool {
    attributes.iter().filter_map(|attribute| attribute.meta.require_name_value().ok()).any(|doc| {
        let Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. }) = &doc.value else { return false };
        EXEMPTIONS.iter().any(|exemption| text.value().contains(exemption))
    })
}
