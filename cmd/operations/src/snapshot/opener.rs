//! Finds the secret that opens an encrypted snapshot. Everything blocks.
//!
//! Each wrong secret costs a slow key derivation, so the likely ones come first.

use std::{collections::HashSet, io::Read, path::Path};

use parking_lot::Mutex;
use reporting::{Cause, Result};

use super::{
    Seal,
    passphrase::{Passphrase, Sealed},
    secret::SERVER_TOKEN,
};

const NEEDED: &str = "Give a copy of /var/lib/minik8s/server-token, as a server had it when the snapshot was saved, \
    with --token-file. If the snapshot was saved with a passphrase, give that with --passphrase-file. \
    A shared secret that the servers had then works with --token. Agent tokens and created tokens open no snapshot";
const QUESTION: &str = "The snapshot is encrypted. Server token or passphrase: ";
const MAX_QUESTIONS: usize = 3;

/// Asks the user for a secret. Returns `None` if no user is there.
pub type Prompt = fn(&str) -> Result<Option<String>>;

#[derive(Default)]
pub struct Opener {
    given: Vec<Passphrase>,
    /// Those of this machine.
    found: Vec<Passphrase>,
    prompt: Option<Prompt>,
    memory: Mutex<Memory>,
}

#[derive(Clone, Default)]
struct Memory {
    typed: Vec<Passphrase>,
    questions: usize,
    /// Of the file that was opened last.
    last: Option<(Seal, Passphrase)>,
}

impl Opener {
    /// Adds what the user has given: a passphrase, a token or a shared secret.
    pub fn with_passphrase(mut self, passphrase: Passphrase) -> Opener {
        self.given.extend(interpretations(passphrase));
        self
    }

    /// Adds a secret of this machine's configuration.
    pub fn with_configured(mut self, secret: Passphrase) -> Opener {
        self.found.extend(interpretations(secret));
        self
    }

    /// Adds a server's passphrases and tokens, also the former ones. A restore is the repair of damaged files, so
    /// those are skipped.
    pub fn with_data_dir(mut self, data_dir: &Path) -> Opener {
        let (current, others) = cluster_settings::offline::snapshot_passphrases(data_dir);
        self.found.extend(current.map(|content| Passphrase::parse(&content)));
        let tokens = apiserver::snapshot_tokens(data_dir).map(|tokens| tokens.open).unwrap_or_default();
        self.found.extend(tokens.iter().map(|token| Passphrase::of_bytes(token.as_bytes())));
        // The tokens cannot be listed if another file of the key directory is damaged.
        let token_file = input::read(&data_dir.join(SERVER_TOKEN));
        self.found.extend(token_file.ok().as_deref().map(Passphrase::of_token));
        self.found.extend(others.iter().map(|content| Passphrase::of_bytes(&input::passphrase::parse(content))));
        self
    }

    /// Asks the user if no other secret opens a snapshot.
    pub fn with_prompt(self, prompt: Prompt) -> Opener {
        Opener { prompt: Some(prompt), ..self }
    }

    /// Has the same secrets, including those that the user has typed.
    pub fn without_prompt(&self) -> Opener {
        let memory = Mutex::new(self.memory.lock().clone());
        Opener { given: self.given.clone(), found: self.found.clone(), prompt: None, memory }
    }

    pub(super) fn unlock(&self, sealed: &Sealed<impl Read>) -> Result<(Seal, Passphrase)> {
        let mut memory = self.memory.lock();
        if let Some(last) = memory.last.as_ref().filter(|(seal, _)| sealed.accepts(seal)) {
            return Ok(last.clone());
        }
        let last = memory.last.iter().map(|(_, secret)| secret);
        let mut unlocked = try_each(sealed, last.chain(&self.given).chain(&memory.typed).chain(&self.found));
        while let Some(prompt) = self.prompt.filter(|_| unlocked.is_none() && memory.questions < MAX_QUESTIONS) {
            memory.questions += 1;
            let Some(answer) = prompt(QUESTION)?.filter(|answer| !answer.is_empty()) else {
                memory.questions = MAX_QUESTIONS;
                break;
            };
            let secrets = interpretations(Passphrase::parse(answer.as_bytes()));
            unlocked = try_each(sealed, &secrets);
            memory.typed.extend(secrets);
        }
        if let Some(unlocked) = unlocked {
            return Ok(memory.last.insert(unlocked).clone());
        }
        let problem = if !self.given.is_empty() || !memory.typed.is_empty() {
            "wrong passphrase or token"
        } else if self.found.is_empty() {
            "the snapshot is encrypted"
        } else {
            "the snapshot is encrypted, and no token or passphrase on this machine opens it"
        };
        Err(Cause::NeedsPassphrase(format!("{problem}. {NEEDED}")).into())
    }
}

/// A secret may be a copy of a server token, or a passphrase as it is.
fn interpretations(secret: Passphrase) -> Vec<Passphrase> {
    let of_token = secret.text().ok().map(Passphrase::of_token).filter(|it| it.bytes() != secret.bytes());
    of_token.into_iter().chain([secret]).collect()
}

/// Tries each secret once, and only then their rare raw forms.
fn try_each<'a>(
    sealed: &Sealed<impl Read>,
    secrets: impl IntoIterator<Item = &'a Passphrase>,
) -> Option<(Seal, Passphrase)> {
    let secrets = Vec::from_iter(secrets);
    let mut forms = Vec::from_iter(secrets.iter().map(|secret| (secret.bytes(), *secret)));
    for secret in secrets {
        forms.extend(secret.raw_forms().iter().map(|form| (form.as_slice(), secret)));
    }
    let mut tried = HashSet::new();
    forms.retain(|(form, _)| tried.insert(*form));
    forms.into_iter().find_map(|(form, secret)| Some((sealed.unlock(form)?, secret.clone())))
}
