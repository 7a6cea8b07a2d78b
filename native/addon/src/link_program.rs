//! Pins BPF programs and attaches them to network links as tc filters.

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use napi::bindgen_prelude::PromiseRaw;
use napi::{Env, Result};
use napi_derive::napi;
use navstar_kernel::bpf::program::open_program;
use navstar_kernel::route::filter::{self as kernel, TcDirection};
use serde::Deserialize;

use crate::bpf::{BpfObject, run};
use crate::namespace::NetworkNamespace;
use crate::operation::{AddonError, KernelOperationRejection, collect_rejected_operations};

/// A request to attach a pinned BPF program to the tc ingress or egress hook of an interface.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LinkAttachment {
    link_index: u32,
    direction: TcDirection,
    /// The filter's name, which must start with `navstar-`, e.g. `navstar-enter`.
    name: String,
    /// The program's pin path, e.g. `/sys/fs/bpf/navstar/v2/program-enter`.
    program: PathBuf,
}

#[napi]
impl BpfObject {
    /// Pins a program in the BPF file system, so that it can be attached as a tc filter, and
    /// resolves with its kernel id. A program that is already pinned there is kept if it has the
    /// same instructions, maps and constants.
    ///
    /// Rejects with code `BPF_UNKNOWN`, `BPF_PIN` or `BPF_FACTS`.
    #[napi(catch_unwind)]
    pub fn pin_program<'env>(
        &self,
        env: &'env Env,
        program: String,
        pin: String,
    ) -> Result<PromiseRaw<'env, u32>> {
        let handle = self.handle;
        run(env, move |registry| {
            Ok(registry
                .object(handle)?
                .pin_program(&program, Path::new(&pin))?)
        })
    }
}

/// The JavaScript methods that manage BPF programs attached to network interfaces as tc filters.
/// Lists are passed as JSON, whose types are defined in `src/kernel/bpf.ts`. On failure, a promise
/// is rejected with an error code that starts with `BPF_PIN`, `NETLINK_` or `NAMESPACE_`.
#[napi]
impl NetworkNamespace {
    /// Lists navstar's tc BPF programs on the given interfaces. Deleted interfaces are skipped.
    #[napi(catch_unwind)]
    pub fn link_programs<'env>(
        &self,
        env: &'env Env,
        link_indexes: Vec<u32>,
    ) -> Result<PromiseRaw<'env, String>> {
        self.read(env, move |sockets| {
            Ok(kernel::list_filters(sockets.route()?, &link_indexes)?)
        })
    }

    /// Attaches BPF programs to network interfaces as tc filters. Each atomically replaces
    /// navstar's previous program on the same hook, and filters of other software are not affected.
    /// Resolves with the attachments that failed.
    #[napi(catch_unwind)]
    pub fn attach_to_links<'env>(
        &self,
        env: &'env Env,
        attachments: String,
    ) -> Result<PromiseRaw<'env, Vec<KernelOperationRejection>>> {
        self.apply(env, attachments, |sockets, attachments| {
            let socket = sockets.route()?;
            let attach = |it: LinkAttachment| {
                let program = open_program(&it.program)?;
                let hook = (it.link_index, it.direction);
                Ok(kernel::attach_tc_bpf_program(
                    socket,
                    hook,
                    (program.as_fd(), &it.name),
                ))
            };
            attachments.into_iter().map(attach).collect()
        })
    }

    /// Detaches navstar's tc BPF programs from the given interfaces. Resolves with the failures.
    #[napi(catch_unwind)]
    pub fn detach_from_links<'env>(
        &self,
        env: &'env Env,
        link_indexes: Vec<u32>,
    ) -> Result<PromiseRaw<'env, Vec<KernelOperationRejection>>> {
        self.run(env, move |sockets| {
            let socket = sockets.route()?;
            let results = link_indexes
                .into_iter()
                .map(|index| kernel::detach_tc_filters(socket, index));
            Ok::<_, AddonError>(collect_rejected_operations(results))
        })
    }
}
