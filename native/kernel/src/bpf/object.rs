//! Loads a BPF object file. Its maps are pinned by name and reused across restarts. Its programs
//! are loaded again on every start, because the kernel computes a program's hash only while loading
//! it. That hash shows whether an already attached program is up to date.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use aya::maps::MapError;
use aya::programs::links::{FdLink, LinkError};
use aya::programs::{CgroupAttachMode, Program, ProgramError, ProgramFd};
use aya::{Ebpf, EbpfError, EbpfLoader, VerifierLogLevel};
use aya_obj::maps::PinningType;
use aya_obj::obj;

use super::constants::encode_constants;
use super::map::BpfMapHandle;
use super::pin::{self, MapDefinition};
use super::{BpfError, find_errno, format_error_chain, sys};

/// The number of trailing verifier log lines to include in an error.
const LOG_LINES: usize = 12;

/// Options for [`LoadedBpfObject::load`].
#[derive(Debug, Clone, Copy)]
pub struct BpfObjectLoadOptions<'a> {
    /// The object's name in error messages, e.g. `l4lb`.
    pub name: &'a str,
    /// The ELF file, aligned to 8 bytes.
    pub bytes: &'a [u8],
    /// The directory in which each map is pinned under its name, e.g. `/sys/fs/bpf/navstar`.
    pub pin_directory: &'a Path,
    /// Values of `const volatile` integers, by name; frozen before the programs are verified.
    pub constants: &'a HashMap<String, u64>,
    /// Overrides the `max_entries` of maps, by map name.
    pub max_entries: &'a HashMap<String, u32>,
    /// Programs to skip because the kernel does not support them.
    pub skipped_programs: &'a [String],
}

/// A loaded BPF object. Dropping it closes its descriptors; pinned maps and links remain.
#[derive(Debug)]
pub struct LoadedBpfObject {
    ebpf: Ebpf,
    maps: HashMap<String, BpfMapHandle>,
}

impl LoadedBpfObject {
    /// Creates or reuses the object's pinned maps and loads its programs, without attaching them.
    ///
    /// # Errors
    /// Returns [`BpfError::PinMismatch`] and [`BpfError::NotBpfFileSystem`] before
    /// anything was changed; [`BpfError::CreateMap`] and [`BpfError::LoadProgram`] may leave new
    /// maps pinned, which the next load reuses.
    pub fn load(options: &BpfObjectLoadOptions<'_>) -> Result<Self, BpfError> {
        let mut parsed = obj::Object::parse(options.bytes)
            .map_err(|error| invalid_object(options.name, &error))?;
        let constants = encode_constants(options, &mut parsed)?;
        let wanted = map_definitions(options, &parsed)?;
        pin::prepare_directory(options.pin_directory)?;
        for map in wanted.values() {
            map.check_pinned()?;
        }
        sys::remove_memlock_limit();
        let mut ebpf = create_maps(options, &constants)?;
        load_programs(options, &mut ebpf)?;
        // Close the map descriptors that the aya loader library holds. The loaded programs keep the
        // maps alive.
        let names: Vec<String> = ebpf.maps().map(|(name, _)| name.to_owned()).collect();
        for name in names {
            drop(ebpf.take_map(&name));
        }
        let maps = wanted
            .into_iter()
            .filter(|(_, map)| map.key_size > 0) // A ring buffer has no keyed entries.
            .map(|(name, map)| BpfMapHandle::open_pinned(&map.path).map(|map| (name, map)))
            .collect::<Result<_, _>>()?;
        Ok(Self { ebpf, maps })
    }

    /// Returns the map with this name, e.g. `vips`.
    ///
    /// # Errors
    /// Returns [`BpfError::Unknown`].
    pub fn map(&self, name: &str) -> Result<&BpfMapHandle, BpfError> {
        self.maps.get(name).ok_or_else(|| BpfError::Unknown {
            kind: "map",
            name: name.to_owned(),
        })
    }

    /// Returns the descriptor of the program with this name, e.g. `connect4`.
    pub(super) fn program_fd(&mut self, name: &str) -> Result<&ProgramFd, BpfError> {
        let fd = match self.program(name)? {
            Program::CgroupSockAddr(program) => program.fd(),
            Program::SockOps(program) => program.fd(),
            Program::CgroupSock(program) => program.fd(),
            Program::SchedClassifier(program) => program.fd(),
            _ => return Err(unknown_program(name)),
        };
        fd.map_err(|_| unknown_program(name))
    }

    /// Attaches the named program to an open cgroup2 directory.
    pub(super) fn attach(
        &mut self,
        name: &str,
        directory: std::fs::File,
    ) -> Result<FdLink, ProgramError> {
        // The attach mode is ignored for BPF links, which always allow several programs per cgroup.
        let mode = CgroupAttachMode::Single;
        match self.ebpf.program_mut(name) {
            Some(Program::CgroupSockAddr(program)) => {
                let link = program.attach(directory, mode)?;
                program
                    .take_link(link)?
                    .try_into()
                    .map_err(links_unsupported)
            }
            Some(Program::SockOps(program)) => {
                let link = program.attach(directory, mode)?;
                program
                    .take_link(link)?
                    .try_into()
                    .map_err(links_unsupported)
            }
            Some(Program::CgroupSock(program)) => {
                let link = program.attach(directory, mode)?;
                program
                    .take_link(link)?
                    .try_into()
                    .map_err(links_unsupported)
            }
            Some(_) => Err(ProgramError::UnexpectedProgramType),
            None => Err(ProgramError::NotLoaded),
        }
    }

    fn program(&mut self, name: &str) -> Result<&mut Program, BpfError> {
        let program = self.ebpf.program_mut(name);
        program.ok_or_else(|| unknown_program(name))
    }
}

/// Builds an `EOPNOTSUPP` error for the case that attaching a program produced no BPF link. This
/// happens on kernels before 5.7.
fn links_unsupported(_: LinkError) -> ProgramError {
    ProgramError::IOError(std::io::Error::from_raw_os_error(libc::EOPNOTSUPP))
}

fn unknown_program(name: &str) -> BpfError {
    BpfError::Unknown {
        kind: "program",
        name: name.to_owned(),
    }
}

pub(super) fn invalid_object(object: &str, error: &(dyn std::error::Error + 'static)) -> BpfError {
    BpfError::Object {
        object: object.to_owned(),
        reason: format_error_chain(error),
    }
}

/// Lists the maps of a BPF object file that are to be pinned by name. Where the load options
/// specify `max_entries` for a map, that value replaces the one in the file.
fn map_definitions(
    options: &BpfObjectLoadOptions<'_>,
    parsed: &obj::Object,
) -> Result<HashMap<String, MapDefinition>, BpfError> {
    let mut wanted = HashMap::new();
    for (name, map) in &parsed.maps {
        if map.pinning() != PinningType::ByName {
            continue;
        }
        let size = options.max_entries.get(name).copied();
        wanted.insert(
            name.clone(),
            MapDefinition {
                path: options.pin_directory.join(name),
                map_type: map.map_type(),
                key_size: map.key_size(),
                value_size: map.value_size(),
                max_entries: size.unwrap_or_else(|| map.max_entries()),
                flags: map.map_flags(),
            },
        );
    }
    match options
        .max_entries
        .keys()
        .find(|name| !wanted.contains_key(*name))
    {
        None => Ok(wanted),
        Some(name) => Err(BpfError::Unknown {
            kind: "map",
            name: name.clone(),
        }),
    }
}

fn create_maps(
    options: &BpfObjectLoadOptions<'_>,
    constants: &[(String, Vec<u8>)],
) -> Result<Ebpf, BpfError> {
    let mut loader = EbpfLoader::new();
    // Skip reading the kernel's BTF, because the BPF object refers to no kernel types.
    loader
        .btf(None)
        .default_map_pin_directory(options.pin_directory)
        .verifier_log_level(VerifierLogLevel::DEBUG | VerifierLogLevel::STATS);
    for (name, bytes) in constants {
        loader.override_global(name, bytes.as_slice(), true);
    }
    for (name, size) in options.max_entries {
        loader.map_max_entries(name, *size);
    }
    loader.load(options.bytes).map_err(|error| match error {
        EbpfError::MapError(error) => {
            let map = match &error {
                MapError::CreateError { name, .. }
                | MapError::PinError {
                    name: Some(name), ..
                } => name.clone(),
                _ => "?".to_owned(),
            };
            let source = find_errno(&error);
            BpfError::CreateMap {
                map,
                reason: format_error_chain(&error),
                source,
            }
        }
        error => invalid_object(options.name, &error),
    })
}

fn load_programs(options: &BpfObjectLoadOptions<'_>, ebpf: &mut Ebpf) -> Result<(), BpfError> {
    for (name, program) in ebpf.programs_mut() {
        if options
            .skipped_programs
            .iter()
            .any(|skipped_programs| skipped_programs == name)
        {
            continue;
        }
        let loaded = match program {
            Program::CgroupSockAddr(program) => program.load(),
            Program::SockOps(program) => program.load(),
            Program::CgroupSock(program) => program.load(),
            Program::SchedClassifier(program) => program.load(),
            _ => Err(ProgramError::UnexpectedProgramType),
        };
        loaded.map_err(|error| match &error {
            ProgramError::LoadError {
                io_error,
                verifier_log,
            } => BpfError::LoadProgram {
                program: name.to_owned(),
                log: log_tail(&verifier_log.to_string()),
                source: find_errno(io_error),
            },
            _ => invalid_object(options.name, &error),
        })?;
    }
    Ok(())
}

/// Returns the last lines of a verifier log, which contain the reason for the rejection.
fn log_tail(log: &str) -> String {
    let lines: Vec<&str> = log
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    let skipped = lines.len().saturating_sub(LOG_LINES);
    let shown = lines.get(skipped..).unwrap_or_default().join(" | ");
    if shown.is_empty() {
        "(empty)".to_owned()
    } else {
        shown
    }
}

/// Returns the temporary path at which an object is pinned before it is renamed to `pin`. The
/// suffix has no dot, because the BPF file system forbids dots in names.
pub(super) fn temporary_pin(pin: &Path) -> PathBuf {
    let mut name = pin.as_os_str().to_owned();
    name.push("-new");
    PathBuf::from(name)
}
