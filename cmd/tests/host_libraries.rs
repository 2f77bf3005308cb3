//! The built binary cannot load a library of its host.

use std::process::Command;

fn inspect(program: &str, flags: &[&str]) -> String {
    let output = Command::new(program).args(flags).arg(env!("CARGO_BIN_EXE_minik8s")).output().unwrap();
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// `_dl_open` is private to the C library, and its only way to load NSS modules, gconv modules or what `dlopen` names.
#[test]
fn nothing_calls_the_dynamic_loader() {
    let headers = inspect("objdump", &["--private-headers"]);
    assert!(!headers.contains("INTERP") && !headers.contains("NEEDED"), "{headers}");

    // The linker places the C library after all other code, and its start-up code first.
    let symbols = inspect("nm", &["--defined-only", "--no-sort"]);
    let start = symbols.lines().find(|line| line.ends_with(" __libc_start_main")).unwrap();
    let start = start.split(' ').next().unwrap();
    let code = inspect("objdump", &["--disassemble", "--no-show-raw-insn", &format!("--start-address=0x{start}")]);
    let references = |symbol: &str| Vec::from_iter(code.lines().filter(|line| line.ends_with(symbol)));
    assert_eq!(references("<_dl_open>"), Vec::<&str>::new());
    assert!(!references("<__wrap__dl_open>").is_empty(), "the C library's code was not searched");
}
