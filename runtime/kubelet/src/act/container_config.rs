//! Builds the runtime's configuration of a container from the pod's specification.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use sampan_client::EventType;
use sampan_cri::{
    ContainerConfig, ContainerId, ContainerPort, Device, ImageInfo, LinuxContainer, MemoryVolumes, Mount,
};

use super::{env_files, limits, linux, mixed, synced_volumes, termination_message, workload};
use crate::ApiError;
use crate::context::Context;
use crate::devices::DeviceError;
use crate::env::build::{Inputs, ProcessSpec};
use crate::env::{self, EnvError, ReferencedNames};
use crate::isolated::{self, Purpose};
use crate::pod::restart::{self, Policy};
use crate::pod::spec;
use crate::volumes::error::SubPathError;
use crate::volumes::{Content, Mounted, MountedVolumes, subpath};

/// Why a configuration cannot be built. With its causes, it is the message of `CreateContainerConfigError`.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A config map or secret could not be read.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// A variable has no value.
    #[error(transparent)]
    Env(#[from] EnvError),
    /// The pod has no volume of this name that is set up.
    #[error("volume \"{0}\" is not mounted")]
    VolumeNotMounted(String),
    /// A `subPathExpr` names variables that the container lacks.
    #[error("missing value for \"{}\"", .0.join("\", \""))]
    UndefinedVariables(Vec<String>),
    /// A `subPathExpr` gives more than a path may have.
    #[error("a subPathExpr may give 4096 bytes at most")]
    SubPathTooLong,
    /// A `subPath` cannot be mounted.
    #[error(transparent)]
    SubPath(#[from] SubPathError),
    /// A mount inside another volume gets no mount point.
    #[error("failed to create the mount point {0}")]
    MountPoint(String, #[source] io::Error),
    /// The file for the termination message cannot be created.
    #[error("failed to create the termination message file")]
    TerminationMessage(#[source] io::Error),
    /// The container does not get its devices.
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// The data cap holds back another image of the pod, on whose kind the pod's network depends.
    #[error("waiting for the image of another container")]
    OtherImage(#[from] sampan_meter::Wait),
}

/// What the configuration of one container is built from.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// The container.
    pub container: &'a Container,
    /// How many containers of this name the pod had before.
    pub attempt: u32,
    /// The pod's addresses.
    pub addresses: &'a [IpAddr],
    /// The pod's volumes.
    pub volumes: &'a MountedVolumes,
    /// The container whose processes this one sees (`targetContainerName`).
    pub target_container: Option<&'a ContainerId>,
}

/// Builds the configuration.
pub async fn build(
    context: &Context,
    request: Request<'_>,
    image: &ImageInfo,
) -> Result<ContainerConfig, ConfigError> {
    let Request { pod, container, attempt, .. } = request;
    let wanted = ReferencedNames::of_container(container);
    let refs = context.objects.fetch(spec::namespace(pod), &wanted).await?;
    let config = &context.config;
    let services = config.services.variables(pod, config.api_service.as_ref()).await;
    let inputs = Inputs {
        pod,
        pod_addresses: &context.pod_addresses(request.addresses),
        refs: &refs,
        files: &env_files::read(container, request.volumes).await?,
        services: &services,
        allocatable: &context.allocatable,
    };
    let built = env::build(container, inputs)?;
    for message in &built.skipped {
        context.record_event(pod, None, EventType::Warning, "InvalidEnvironmentVariableNames", message);
    }
    let runs_to_completion = restart::pod_policy(pod) != Policy::Always;
    // Only the WebAssembly runtime can limit the size of files.
    let small_files = if runs_to_completion && image.handler == mixed::WASM {
        make_small_files(context, request)
    } else {
        None
    };
    let mounts = mounts(context, request, &built, small_files.as_deref()).await?;
    let relabelled = relabelled(context, request, image, &mounts);
    let memory = context.allocatable.get("memory").map_or(0, |amount| amount.value());
    let mut config = ContainerConfig {
        name: container.name.clone(),
        attempt,
        image_id: image.id.clone(),
        image: container.image.clone().unwrap_or_default(),
        command: built.command,
        args: built.args,
        service_links: env::links::optional(container, &services, &built.env),
        env: built.env,
        host_mounts: host_mounts(context, request),
        working_dir: container.working_dir.clone().filter(|directory| !directory.is_empty()),
        sub_paths: sub_paths(request, &mounts),
        persistent_mounts: persistent_mounts(request),
        synced_volumes: synced_volumes::of_container(pod, &container.name, request.volumes),
        memory_volumes: memory_volumes(context, request, &mounts),
        mounts,
        devices: block_devices(request)?,
        resources: limits::of_container(pod, container.resources.as_ref()),
        priority: spec::priority(pod),
        ports: container.ports.iter().flatten().filter_map(port).collect(),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        tty: container.tty == Some(true),
        read_only_root: container
            .security_context
            .as_ref()
            .and_then(|security| security.read_only_root_filesystem)
            .unwrap_or(false),
        log_path: PathBuf::from(&container.name).join(format!("{attempt}.log")),
        runs_to_completion,
        is_log_collected: context.volumes.has_log_collector(),
        small_files,
        annotations: pod
            .metadata
            .annotations
            .iter()
            .flatten()
            .filter(|(key, _)| key.starts_with("sampan.dev/"))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
        owner: workload::owner(pod),
        linux: LinuxContainer {
            beside: request.target_container.cloned(),
            relabelled,
            huge_pages: limits::huge_pages_of_container(pod, container, &context.allocatable),
            with_linux: mixed::runs_with_linux(context, pod, container, image).await?,
            ..linux::container(pod, container, memory)
        },
    };
    context.devices.assign(pod, container, &mut config).await?;
    Ok(config)
}

/// Creates the container's directory for small files in memory. Without one, they are on the disk.
fn make_small_files(context: &Context, request: Request<'_>) -> Option<PathBuf> {
    let directory =
        context.paths.small_files(spec::uid(request.pod), &request.container.name, request.attempt)?;
    sampan_util::file::make_private_dir(&directory).ok()?;
    Some(directory)
}

/// The paths of the mounts that get a Linux container's SELinux label.
fn relabelled(
    context: &Context,
    request: Request<'_>,
    image: &ImageInfo,
    mounts: &[Mount],
) -> BTreeSet<String> {
    if image.handler == mixed::WASM {
        return BTreeSet::new();
    }
    linux::relabelled(request.pod, request.container, mounts, &provisioned(context, request.pod))
}

/// The names of a pod's volumes that the node has provisioned for claims.
fn provisioned(context: &Context, pod: &Pod) -> Vec<String> {
    let claims = context.volumes.claims().of_pod(spec::uid(pod));
    claims.into_iter().filter(|(_, place)| place.is_provisioned).map(|(volume, _)| volume).collect()
}

/// The pod's `emptyDir` volumes that really are in memory, if one of `mounts` can write to them.
fn memory_volumes(context: &Context, request: Request<'_>, mounts: &[Mount]) -> Option<MemoryVolumes> {
    let volumes = spec::spec(request.pod)?.volumes.iter().flatten();
    let directories: Vec<PathBuf> = volumes
        .filter(|volume| {
            volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref() == Some("Memory"))
        })
        .filter_map(|volume| Some(request.volumes.get(&volume.name)?.path.clone()))
        .filter(|path| !path.starts_with(&context.config.data_dir))
        .collect();
    let writes =
        |mount: &Mount| !mount.read_only && directories.iter().any(|path| mount.host_path.starts_with(path));
    let limit_bytes = limits::of_pod(request.pod).memory_limit_bytes;
    mounts.iter().any(writes).then_some(MemoryVolumes { directories, limit_bytes })
}

fn port(port: &k8s_openapi::api::core::v1::ContainerPort) -> Option<ContainerPort> {
    Some(ContainerPort {
        name: port.name.clone(),
        container_port: u16::try_from(port.container_port).ok()?,
        host_port: port.host_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0),
        host_ip: port
            .host_ip
            .as_ref()
            .and_then(|ip| ip.parse().ok())
            .filter(|ip: &IpAddr| !ip.is_unspecified()),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
    })
}

/// See [`ContainerConfig::sub_paths`]. The parts of other volumes are copies.
fn sub_paths(request: Request<'_>, mounts: &[Mount]) -> Vec<PathBuf> {
    let parts = request.container.volume_mounts.iter().flatten().zip(mounts).filter(|(wanted, mount)| {
        let volume = request.volumes.get(&wanted.name);
        volume.is_some_and(|volume| volume.content == Content::Written && volume.path != mount.host_path)
    });
    parts.map(|(_, mount)| mount.host_path.clone()).collect()
}

/// See [`ContainerConfig::persistent_mounts`].
fn persistent_mounts(request: Request<'_>) -> Vec<String> {
    persistent(request).map(|mount| absolute(&mount.mount_path)).collect()
}

/// See [`ContainerConfig::host_mounts`].
fn host_mounts(context: &Context, request: Request<'_>) -> Vec<String> {
    let provisioned = provisioned(context, request.pod);
    let foreign = persistent(request).filter(|mount| !provisioned.contains(&mount.name));
    foreign.map(|mount| absolute(&mount.mount_path)).collect()
}

/// The container's mounts of claims and of paths of the host.
fn persistent(request: Request<'_>) -> impl Iterator<Item = &VolumeMount> {
    let volumes = spec::spec(request.pod).and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    request.container.volume_mounts.iter().flatten().filter(move |mount| {
        let volume = volumes.iter().find(|volume| volume.name == mount.name);
        volume.is_some_and(|volume| volume.persistent_volume_claim.is_some() || volume.host_path.is_some())
    })
}

fn volume<'a>(request: Request<'a>, name: &str) -> Result<&'a Mounted, ConfigError> {
    request.volumes.get(name).ok_or_else(|| ConfigError::VolumeNotMounted(name.to_owned()))
}

fn block_devices(request: Request<'_>) -> Result<Vec<Device>, ConfigError> {
    let devices = request.container.volume_devices.iter().flatten().map(|wanted| {
        let volume = volume(request, &wanted.name)?;
        Ok(Device {
            resource: wanted.name.clone(),
            host_path: volume.path.clone(),
            container_path: wanted.device_path.clone().into(),
            permissions: if volume.read_only { "r" } else { "rwm" }.to_owned(),
        })
    });
    devices.collect()
}

async fn mounts(
    context: &Context,
    request: Request<'_>,
    built: &ProcessSpec,
    small_files: Option<&Path>,
) -> Result<Vec<Mount>, ConfigError> {
    let mut mounts = Vec::new();
    for (index, wanted) in request.container.volume_mounts.iter().flatten().enumerate() {
        mounts.push(mount(context, request, built, wanted, index).await?);
    }
    create_mount_points(request, &mounts).await?;
    let message = termination_message::create_file(
        context,
        request.pod,
        (request.container, request.attempt),
        &mounts,
        small_files,
    );
    mounts.extend(message.map_err(ConfigError::TerminationMessage)?);
    Ok(mounts)
}

async fn mount(
    context: &Context,
    request: Request<'_>,
    built: &ProcessSpec,
    wanted: &VolumeMount,
    index: usize,
) -> Result<Mount, ConfigError> {
    let volume = volume(request, &wanted.name)?;
    let part = match (&wanted.sub_path, &wanted.sub_path_expr) {
        (Some(path), _) if !path.is_empty() => Some(path.clone()),
        (_, Some(expression)) if !expression.is_empty() => Some(sub_path_expr(expression, built)?),
        _ => None,
    };
    let host_path = match part {
        None => volume.path.clone(),
        Some(part) => {
            let copy =
                context.paths.subpath(spec::uid(request.pod), &wanted.name, &request.container.name, index);
            let whole = volume.clone();
            let resolved =
                isolated::run(Purpose::Inspect, &volume.path, move || subpath::resolve(&whole, &part, &copy));
            resolved.await.map_err(SubPathError::Unresponsive)??
        }
    };
    Ok(Mount {
        container_path: absolute(&wanted.mount_path),
        host_path,
        read_only: volume.read_only || wanted.read_only == Some(true),
    })
}

/// A relative mount path begins at the root.
fn absolute(path: &str) -> String {
    Path::new("/").join(path).display().to_string()
}

/// Creates the mount points that lie in volumes whose files the node writes. A runtime cannot: they are read-only for it.
async fn create_mount_points(request: Request<'_>, mounts: &[Mount]) -> Result<(), ConfigError> {
    let wanted = request.container.volume_mounts.iter().flatten();
    for inner in mounts {
        let around = wanted.clone().zip(mounts).filter_map(|(wanted, outer)| {
            let rest = Path::new(&inner.container_path).strip_prefix(&outer.container_path).ok()?;
            let is_inside = rest.file_name().is_some() && rest.iter().all(|name| name != "..");
            is_inside.then_some((wanted, outer, rest))
        });
        let Some((wanted, outer, rest)) = around.min_by_key(|(_, _, rest)| rest.iter().count()) else {
            continue;
        };
        if volume(request, &wanted.name)?.content == Content::Written {
            continue;
        }
        let directory = outer.host_path.clone();
        let path = rest.to_owned();
        let source = inner.host_path.clone();
        let created = isolated::run(Purpose::Inspect, &inner.host_path, move || {
            crate::volumes::atomic::create_mount_point(&directory, &path, &source)
        });
        created
            .await
            .map_err(SubPathError::Unresponsive)?
            .map_err(|error| ConfigError::MountPoint(inner.container_path.clone(), error))?;
    }
    Ok(())
}

/// Expands a `subPathExpr`. Every variable in it needs a value, or the container would get more of the volume than its part.
fn sub_path_expr(expression: &str, built: &ProcessSpec) -> Result<String, ConfigError> {
    /// Linux' `PATH_MAX`.
    const MAX_PATH_BYTES: usize = 4096;

    let missing = std::cell::RefCell::new(Vec::new());
    let path = env::expand(expression, &mut { MAX_PATH_BYTES }, |name| {
        let value = built.env.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone());
        if value.as_ref().is_none_or(String::is_empty) {
            missing.borrow_mut().push(name.to_owned());
        }
        value
    });
    let path = path.map_err(|_| ConfigError::SubPathTooLong)?;
    let missing = missing.into_inner();
    if missing.is_empty() { Ok(path) } else { Err(ConfigError::UndefinedVariables(missing)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sub_path_needs_all_its_variables() {
        let built = ProcessSpec { env: vec![("POD".into(), "p-1".into())], ..Default::default() };
        assert_eq!(sub_path_expr("logs/$(POD)", &built).unwrap(), "logs/p-1");
        assert_eq!(sub_path_expr("$(NOPE)/x", &built).unwrap_err().to_string(), "missing value for \"NOPE\"");
    }
}
