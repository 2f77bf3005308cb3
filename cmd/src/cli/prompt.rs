//! Asks the user on the terminal.

use std::{
    fs::File,
    io::{BufRead, BufReader, IsTerminal, Write},
    os::fd::AsFd,
};

use nix::{
    sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr},
    unistd::{getpgrp, tcgetpgrp},
};
use reporting::{Context, Result, ensure};

use super::output::{self, out};

/// Prompts unless `--yes` was given. `done` completes the sentence "nothing was ...".
pub fn confirm(summary: &str, done: &str, yes: bool) -> Result<()> {
    if yes {
        return Ok(());
    }
    let input = std::io::stdin();
    ensure!(input.is_terminal(), "{summary} Nothing was {done}: add --yes to confirm");
    let question = format!("{summary} Continue? [y/N] ");
    // A pipe may be closed, or hold the question back.
    if std::io::stdout().is_terminal() {
        out!("{question}");
    } else {
        output::write_stderr(&question);
    }

    let mut answer = String::new();
    input.lock().read_line(&mut answer).context("read the answer")?;
    ensure!(matches!(answer.trim(), "y" | "Y" | "yes"), "cancelled; nothing was {done}");
    Ok(())
}

/// Returns the answer, or `None` if no user is there. The question is visible even if the output is piped.
pub fn ask(question: &str) -> Result<Option<String>> {
    let Some(mut terminal) = user_terminal() else { return Ok(None) };
    terminal.write_all(question.as_bytes()).context("write the question")?;
    let mut answer = String::new();
    BufReader::new(terminal).read_line(&mut answer).context("read the answer")?;
    Ok(Some(answer.trim().to_owned()))
}

/// Like [`ask`], but the terminal does not show the answer.
pub fn ask_secret(question: &str) -> Result<Option<String>> {
    let Some(terminal) = user_terminal() else { return Ok(None) };
    let original = tcgetattr(&terminal).context("read the terminal's settings")?;
    let mut hidden = original.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    hidden.local_flags.insert(LocalFlags::ECHONL);
    tcsetattr(&terminal, SetArg::TCSANOW, &hidden).context("turn off the terminal's echo")?;
    let answer = ask(question);
    tcsetattr(&terminal, SetArg::TCSANOW, &original).context("turn on the terminal's echo")?;
    answer
}

fn user_terminal() -> Option<File> {
    let input = std::io::stdin();
    // As in `docker save IMAGE | minik8s image import -`.
    let is_input_data = std::env::args_os().any(|argument| argument == "-");
    let is_typed = input.is_terminal() || is_input_data && std::io::stderr().is_terminal();
    if !is_typed {
        return None;
    }
    match File::options().read(true).write(true).open("/dev/tty") {
        // A read would stop a background job.
        Ok(terminal) => (tcgetpgrp(&terminal) == Ok(getpgrp())).then_some(terminal),
        // `su -c` passes its terminal on, but not as the controlling one.
        Err(_) => input.as_fd().try_clone_to_owned().ok().map(File::from).filter(File::is_terminal),
    }
}
