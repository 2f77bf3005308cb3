//! Generates expressions from `grammar.txt`.

use fastrand::Rng;

const MAX_DEPTH: u32 = 3;
/// One operand in so many gets a random type.
const WRONG_TYPE_ODDS: u32 = 40;

#[derive(Clone, Copy)]
struct Template {
    ty: &'static str,
    text: &'static str,
    is_leaf: bool,
}

pub struct Generator {
    rng: Rng,
    templates: Vec<Template>,
    /// The name and type of each variable in scope.
    variables: Vec<(String, String)>,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        let lines = include_str!("grammar.txt").lines().filter(|line| !line.starts_with('#'));
        let templates = lines.filter_map(|line| line.split_once("= ")).flat_map(|(head, texts)| {
            texts.split(" ;; ").map(move |text| Template {
                ty: head.trim_end_matches([' ', ':']),
                text,
                is_leaf: head.ends_with(':'),
            })
        });
        Generator { rng: Rng::with_seed(seed), templates: templates.collect(), variables: Vec::new() }
    }

    pub fn expression(&mut self) -> String {
        let (ty, depth) = (self.generate("@printable", 0), self.rng.u32(1..=MAX_DEPTH));
        self.generate(&ty, depth)
    }

    fn generate(&mut self, ty: &str, depth: u32) -> String {
        let is_choice = ty.starts_with('@');
        // Each candidate comes with the type that `T` stands for.
        let candidates = self.templates.iter().filter(|template| template.is_leaf == (is_choice || depth == 0));
        let candidates: Vec<_> = candidates
            .filter_map(|template| match template.ty.strip_suffix('T') {
                Some(prefix) => Some((template.text, ty.strip_prefix(prefix)?)),
                None => (template.ty == ty).then_some((template.text, ty)),
            })
            .collect();
        let (text, parameter) = self.rng.choice(candidates).unwrap_or_else(|| panic!("no template for {ty}"));
        let mut bindings = vec![('T', parameter.to_owned())];
        for (name, choice) in [('U', "@type"), ('C', "@scalar"), ('N', "@numeric")] {
            if text.contains(name) {
                bindings.push((name, self.generate(choice, 0)));
            }
        }
        let mut parts = text.split("$(");
        let mut out = parts.next().unwrap_or_default().to_owned();
        for (slot, rest) in parts.filter_map(|part| part.split_once(')')) {
            let slot = bindings.iter().fold(slot.to_owned(), |slot, (name, ty)| slot.replace(*name, ty));
            out += &if slot.starts_with('@') {
                self.generate(&slot, depth)
            } else {
                self.operand(&slot, depth.saturating_sub(1))
            };
            out += rest;
        }
        out
    }

    fn operand(&mut self, slot: &str, depth: u32) -> String {
        let (ty, variables) = slot.split_once('|').unwrap_or((slot, ""));
        let outer_scope = self.variables.len();
        let variables = variables.split('|').filter_map(|variable| variable.split_once('='));
        self.variables.extend(variables.map(|(name, ty)| (name.to_owned(), ty.to_owned())));
        let ty = if self.rng.u32(..WRONG_TYPE_ODDS) == 0 { self.generate("@type", 0) } else { ty.to_owned() };
        let depth = if self.rng.u32(..3) == 0 { 0 } else { depth };
        let text = match self.variables.iter().rfind(|(_, variable_type)| *variable_type == ty) {
            Some((name, _)) if self.rng.u32(..3) > 0 => name.clone(),
            _ => self.generate(&ty, depth),
        };
        self.variables.truncate(outer_scope);
        text
    }
}
