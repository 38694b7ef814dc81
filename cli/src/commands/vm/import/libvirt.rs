//! Parses libvirt domain XML (<https://libvirt.org/formatdomain.html>).

mod devices;

use cluster_model::replicated::state::NetworkBoot;

use super::error::ImportError;
use super::settings::Setting;
use super::source_vm::SourceVm;
use super::xml;

/// Settings of the old host, and features that every VM has.
const IGNORED: &str = "@type @id resource seclabel iothreads genid os/bootmenu features/acpi features/apic features/pae features/smm clock/timer vcpu/@placement";
/// The default of `<shares>` is 1024 with cgroup v1 and 100 with v2, and a domain does not say which its host has.
/// Values from about half of 1024 are taken to be on that scale. Lower ones are plausible on both.
const V1_SHARES_MIN: u32 = 500;

/// Reads the output of `virsh dumpxml`.
pub(super) fn parse(text: &str) -> Result<SourceVm, ImportError> {
    let domain = xml::parse(text)?;
    if !domain.is("domain") {
        return Err(ImportError::Unsupported(
            "not a libvirt domain; use the output of `virsh dumpxml VM`",
        ));
    }
    let os = domain
        .find("os")
        .ok_or(ImportError::Missing("<os> element"))?;
    if let Some(architecture) = os
        .text("type/@arch")
        .filter(|it| !matches!(*it, "x86_64" | "i686" | "i386"))
    {
        return Err(ImportError::Architecture(architecture.into()));
    }
    if os.text("type").is_some_and(|kind| kind != "hvm") {
        return Err(ImportError::Unsupported(
            "the domain is a container or a paravirtualized guest, which cannot boot on a PC",
        ));
    }
    if os.find("kernel").is_some() {
        return Err(ImportError::Unsupported(
            "the domain boots a kernel from its host; use vm create --kernel instead",
        ));
    }
    let mut vm = SourceVm {
        name: domain.text("name").unwrap_or_default().to_owned(),
        ..SourceVm::default()
    };
    processors(&mut vm, &domain)?;
    memory(&mut vm, &domain)?;
    firmware(&mut vm, os)?;
    identity(&mut vm, &domain);
    vm.network_boot = network_boot(&domain);
    let notes = [domain.text("title"), domain.text("description")];
    let notes: Vec<&str> = notes.into_iter().flatten().collect();
    vm.set_notes(Some(&notes.join("\n\n")));
    // libosinfo names systems like http://microsoft.com/win/11 and http://debian.org/debian/12.
    let system = domain.text("metadata/libosinfo/os/@id");
    match system.and_then(|id| id.splitn(4, '/').nth(3)) {
        Some(system) => vm.set_os(system)?,
        None if domain.find("features/hyperv").is_some() => vm.set_os("Windows")?,
        None => {}
    }
    if vm.os.is_windows() {
        domain.ignore("features/hyperv");
    }
    vm.rtc_local =
        domain.accept("clock/@offset", "localtime") || domain.accept("clock/@basis", "localtime");
    for (path, values) in [
        ("clock/@offset", "utc variable"),
        ("clock/@basis", "utc"),
        ("clock/@adjustment", "0 reset"),
        ("os/boot/@dev", "hd"),
        ("on_poweroff", "destroy"),
        ("on_reboot", "restart"),
        ("on_crash", "restart"),
        ("pm/*/@enabled", "no"),
        ("features/vmport/@state", "off"),
    ] {
        domain.accept(path, values);
    }
    for application in domain.all("metadata/*") {
        if !application.is("libosinfo") {
            application.ignore_all();
        }
    }
    devices::read(
        &mut vm,
        domain
            .find("devices")
            .ok_or(ImportError::Missing("<devices> element"))?,
    )?;
    domain.ignore(IGNORED);
    Ok(vm.account_for(&domain))
}

fn processors(vm: &mut SourceVm, domain: &Setting) -> Result<(), ImportError> {
    let what = "number of vCPUs";
    let limit = domain.number("vcpu", what)?.unwrap_or(1);
    vm.vcpus = domain.number("vcpu/@current", what)?.unwrap_or(limit);
    let count = |name: &str| domain.lenient::<u32>(&format!("cpu/topology/@{name}"));
    let cores = ["dies", "clusters", "cores"].map(|name| count(name).unwrap_or(1));
    let cores = cores.into_iter().fold(1, u32::saturating_mul);
    let cells = domain.all("cpu/numa/cell").len() as u32;
    match count("sockets") {
        Some(sockets) => vm.set_topology(sockets, cores, count("threads").unwrap_or(1)),
        // libvirt's default is one socket for each vCPU, of which Windows uses only a few.
        None => vm.set_topology(1, limit, 1),
    }
    if count("sockets").is_none() && limit > 1 {
        vm.changed.push(format!(
            "{limit} CPU sockets with 1 core become 1 socket with {limit} cores"
        ));
    } else if let Some(each) = count("cores").filter(|it| *it != cores) {
        vm.changed.push(format!(
            "{each} cores per die or cluster become {cores} cores per socket"
        ));
    }
    if let Some(numa) = domain.find("cpu/numa") {
        numa.take();
        vm.compute.numa_nodes = (cells > 1).then_some(cells);
    }
    match domain.lenient::<u32>("cputune/shares") {
        None | Some(0) => {}
        Some(shares @ V1_SHARES_MIN..) => vm.set_cpu_weight(&format!("<shares> {shares}"), shares, 1_024),
        Some(shares) => vm.changed.push(format!(
            "<shares> {shares} becomes the default CPU weight 100, because the old host's default may be 100 or 1024 (vm set --cpu-weight)"
        )),
    }
    if let Some(cpu) = domain.find("cpu") {
        if let Some(model) = cpu.text("model").or(cpu.peek("@mode")) {
            vm.changed.push(format!(
                "the CPU model {model} becomes common (vm set --cpu-model)"
            ));
        }
        cpu.read();
        cpu.ignore("@mode @match @check @migratable model/@fallback vendor");
    }
    if let Some(machine) = domain
        .text("os/type/@machine")
        .filter(|it| !it.contains("q35"))
    {
        vm.changed
            .push(format!("the machine type {machine} becomes q35"));
    }
    Ok(())
}

fn memory(vm: &mut SourceVm, domain: &Setting) -> Result<(), ImportError> {
    let size = |name| domain.find(name).and_then(size_bytes);
    let bytes = size("memory").ok_or(ImportError::Missing("valid memory size"))?;
    vm.memory_mib = vm.whole_mib("memory", bytes);
    let current = size("currentMemory").map(|it| it.div_ceil(1 << 20));
    if let Some(current) = current.filter(|it| *it < vm.memory_mib) {
        vm.dropped
            .push(format!("the balloon target of {current} MiB"));
    }
    if let Some(max) = size("maxMemory") {
        let max = vm.whole_mib("maximum memory", max);
        vm.compute.max_memory_mib = (max > vm.memory_mib).then_some(max);
        domain.ignore("maxMemory/@slots");
    }
    if let Some(pages) = domain.find("memoryBacking/hugepages") {
        vm.compute.huge_page_mib = huge_page_mib(pages);
        if vm.compute.huge_page_mib.is_some() {
            pages.take();
        }
    }
    Ok(())
}

/// The page size, if all of the memory has the same one.
fn huge_page_mib(pages: &Setting) -> Option<u32> {
    let page = match pages.all("page")[..] {
        [] => return Some(2),
        [page] => page,
        _ => return None,
    };
    let size = in_bytes(page.peek("@size")?, page.peek("@unit"))?;
    u32::try_from(size.div_ceil(1 << 20)).ok()
}

/// Reads the place of the network in the boot order, which either the domain or its devices state.
fn network_boot(domain: &Setting) -> NetworkBoot {
    let place = |kind: &str, device: &str| {
        let mut entries = domain.all("os/boot/@dev").into_iter();
        let orders = domain.all(&format!("devices/{device}/boot/@order"));
        let orders = orders
            .iter()
            .filter_map(|it| it.value.parse::<usize>().ok());
        orders.min().or(entries.position(|it| it.value == kind))
    };
    domain.accept("os/boot/@dev", "network");
    for order in domain.all("devices/interface/boot/@order") {
        order.read();
    }
    match (place("network", "interface"), place("hd", "disk")) {
        (None, _) => NetworkBoot::Off,
        (Some(network), Some(disk)) if disk < network => NetworkBoot::Last,
        (Some(_), _) => NetworkBoot::First,
    }
}

/// The size of an element with a unit, which is KiB by default.
fn size_bytes(memory: &Setting) -> Option<u64> {
    in_bytes(memory.read(), memory.text("@unit"))
}

fn in_bytes(number: &str, unit: Option<&str>) -> Option<u64> {
    let number: u64 = number.parse().ok()?;
    let unit = unit.unwrap_or("KiB").to_ascii_lowercase();
    let bytes = match (unit.split_at_checked(1)?, "kmgt".find(unit.get(..1)?)) {
        (("b", "" | "yte" | "ytes"), _) => 1,
        ((_, "" | "ib"), Some(power)) => 1024_u64.pow(power as u32 + 1),
        ((_, "b"), Some(power)) => 1000_u64.pow(power as u32 + 1),
        _ => return None,
    };
    number.checked_mul(bytes)
}

fn firmware(vm: &mut SourceVm, os: &Setting) -> Result<(), ImportError> {
    let loader = os.peek("loader").unwrap_or_default().to_ascii_lowercase();
    vm.uefi = os.is_uefi("@firmware", ["bios", "efi"])?
        || os.peek("loader/@type") == Some("pflash")
        || loader.contains("ovmf");
    let feature = |name| {
        let features = os.all("firmware/feature");
        let feature = features
            .into_iter()
            .find(|it| it.peek("@name") == Some(name))?;
        feature.take();
        feature.flag("@enabled")
    };
    // Firmware that can check signatures does not do so without keys.
    let is_capable = feature("secure-boot").or(os.flag("loader/@secure"));
    vm.secure_boot = feature("enrolled-keys").or(is_capable) == Some(true) && vm.uefi;
    if vm.uefi {
        os.ignore("loader nvram");
    }
    Ok(())
}

fn identity(vm: &mut SourceVm, domain: &Setting) {
    vm.set_uuid(domain.text("uuid"));
    // The guest sees <sysinfo> only in this mode.
    if domain.accept("os/smbios/@mode", "sysinfo") {
        vm.set_serial(domain.text("sysinfo/system/serial"));
        // libvirt requires it to be the domain's.
        domain.text("sysinfo/system/uuid");
        domain.accept("sysinfo/@type", "smbios");
    }
}
