//! Asks for confirmation on the terminal.

use std::io::{BufRead, IsTerminal, Write};

use anyhow::{Context, Result, ensure};

/// Prompts unless `--yes` was given. `done` completes the sentence "nothing was ...".
pub fn confirm(summary: &str, done: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }
    let input = std::io::stdin();
    ensure!(input.is_terminal(), "{summary} Nothing was {done}: add --yes to confirm");
    print!("{summary} Continue? [y/N] ");
    std::io::stdout().flush().context("write the prompt")?;
    let mut answer = String::new();
    input.lock().read_line(&mut answer).context("read the answer")?;
    ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "cancelled; nothing was {done}");
    Ok(())
}
