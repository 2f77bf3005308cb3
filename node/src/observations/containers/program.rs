//! Finds the file that a container executes, and why the kernel would refuse to run it.

use std::path::{Path, PathBuf};

use api::cluster_api::observations::Program;
use image::ImageConfig;
use k8s_openapi::api::core::v1::Container;
use runtime::{ContainerSpec, protocol::DEFAULT_PATH};

use super::{
    bounded,
    filesystem::{Entry, Filesystem, Unknown},
};

/// Linkers put the program headers and the loader's path at the start of a binary.
const HEAD_BYTES: u64 = 16 << 10;
/// The kernel's `BINPRM_BUF_SIZE`.
const MAX_SHEBANG_BYTES: usize = 256;
/// The ELF program header that names the dynamic loader.
const PT_INTERP: usize = 3;
/// ELF's `e_machine`, the name in images, QEMU's name, and the hosts that run it natively.
const ARCHITECTURES: [(usize, &str, &str, &[&str]); 7] = [
    (3, "386", "i386", &["x86", "x86_64"]),
    (21, "ppc64le", "ppc64le", &["powerpc64"]),
    (22, "s390x", "s390x", &["s390x"]),
    (40, "arm", "arm", &["arm", "aarch64"]),
    (62, "amd64", "x86_64", &["x86_64"]),
    (183, "arm64", "aarch64", &["aarch64"]),
    (243, "riscv64", "riscv64", &["riscv64"]),
];

/// Returns `None` if the result would depend on a variable, or on a volume that cannot be examined.
pub fn examine(files: &Filesystem, container: &Container, image: &ImageConfig) -> Option<Program> {
    let spec = ContainerSpec {
        command: container.command.clone().unwrap_or_default(),
        args: container.args.clone().unwrap_or_default(),
        working_dir: container.working_dir.as_ref().filter(|dir| !dir.is_empty()).map(PathBuf::from),
        ..ContainerSpec::default()
    };
    let name = runtime::arguments(&spec, image).into_iter().next().filter(|it| !it.is_empty() && !it.contains("$("))?;
    let working_dir = Path::new("/").join(runtime::working_dir(&spec, image));
    let image_files = files.image();
    let path = if name.contains('/') {
        working_dir.join(&name)
    } else {
        let candidates = search_path(container, image)?.split(':').map(|dir| working_dir.join(dir).join(&name));
        match search(files, candidates.clone()).ok()?.or(search(&image_files, candidates).ok()?) {
            Some(path) => path,
            None => return Some(Program { path: bounded(&name), ..Program::default() }),
        }
    };
    let file = files.find(&path).ok()?;
    let mut program = Program {
        path: bounded(&path.components().collect::<PathBuf>().to_string_lossy()),
        in_image: image_files.find(&path).ok()?.is_some(),
        file: file.as_ref().map(Entry::info),
        ..Program::default()
    };
    let Some(head) = file.and_then(|file| file.read(HEAD_BYTES)) else { return Some(program) };
    let interpreter = if head.starts_with(b"\x7fELF") {
        program.foreign_architecture = Elf(&head).foreign_architecture().map(str::to_owned);
        Elf(&head).loader().filter(|_| program.foreign_architecture.is_none())
    } else {
        program.unknown_format = shebang(&head).is_none();
        shebang(&head)
    };
    let interpreter = interpreter.and_then(|bytes| std::str::from_utf8(bytes).ok());
    program.missing_interpreter =
        interpreter.filter(|path| matches!(files.find(&working_dir.join(path)), Ok(None))).map(bounded);
    Some(program)
}

/// Returns the container's `PATH`, if it is a literal. `envFrom` is assumed not to set it.
fn search_path<'a>(container: &'a Container, image: &'a ImageConfig) -> Option<&'a str> {
    match container.env.iter().flatten().rfind(|variable| variable.name == "PATH") {
        Some(variable) => variable.value.as_deref().filter(|value| !value.contains("$(")),
        None => Some(image.env.iter().rev().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or(DEFAULT_PATH)),
    }
}

/// Returns the first executable candidate, or else the first that exists.
fn search(files: &Filesystem, candidates: impl Iterator<Item = PathBuf>) -> Result<Option<PathBuf>, Unknown> {
    let mut existing = None;
    for path in candidates {
        match files.find(&path)? {
            Some(file) if file.is_executable() => return Ok(Some(path)),
            Some(_) => existing = existing.or(Some(path)),
            None => {}
        }
    }
    Ok(existing)
}

/// Returns a script's interpreter. As for the kernel, a carriage return is part of it.
fn shebang(head: &[u8]) -> Option<&[u8]> {
    let line =
        head[..head.len().min(MAX_SHEBANG_BYTES)].strip_prefix(b"#!")?.split(|byte| b"\n\0".contains(byte)).next()?;
    line.split(|byte| b" \t".contains(byte)).find(|word| !word.is_empty())
}

/// The start of an ELF file. The offsets are those of elf(5).
#[derive(Clone, Copy)]
struct Elf<'a>(&'a [u8]);

impl<'a> Elf<'a> {
    fn foreign_architecture(self) -> Option<&'static str> {
        let machine = self.number(18, 2)?;
        let (_, name, qemu_name, hosts) = ARCHITECTURES.into_iter().find(|(number, ..)| *number == machine)?;
        let is_emulated = || Path::new(&format!("/proc/sys/fs/binfmt_misc/qemu-{qemu_name}")).exists();
        (!hosts.contains(&std::env::consts::ARCH) && !is_emulated()).then_some(name)
    }

    fn loader(self) -> Option<&'a [u8]> {
        let word = if *self.0.get(4)? == 2 { 8 } else { 4 };
        let table = self.number(24 + word, word)?;
        let entry_size = self.number(30 + 3 * word, 2)?;
        let count = self.number(32 + 3 * word, 2)?;
        let mut headers = (0..count).map_while(|index| table.checked_add(index * entry_size));
        let header = headers.find(|offset| self.number(*offset, 4) == Some(PT_INTERP))?;
        let path = self.0.get(self.number(header + word, word)?..)?;
        Some(std::ffi::CStr::from_bytes_until_nul(path).ok()?.to_bytes())
    }

    fn number(self, offset: usize, length: usize) -> Option<usize> {
        let bytes = self.0.get(offset..)?.get(..length)?.iter();
        let append = |number: usize, byte: &u8| (number << 8) | usize::from(*byte);
        let is_big_endian = *self.0.get(5)? == 2;
        Some(if is_big_endian { bytes.fold(0, append) } else { bytes.rev().fold(0, append) })
    }
}
