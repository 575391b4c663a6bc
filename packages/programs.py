"""What a built program consists of: its commit, its date, the libraries and crates in it. For images and packages."""

import datetime
import hashlib
import json
import os
import pathlib
import platform
import re
import shutil
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent


def fail(message):
    sys.exit(f"{pathlib.Path(sys.argv[0]).parent.name}/{pathlib.Path(sys.argv[0]).name}: {message}")


def run(*command):
    try:
        return subprocess.run(command, check=True, capture_output=True, text=True, cwd=ROOT).stdout
    except FileNotFoundError:
        fail(f"{command[0]} is not installed")
    except subprocess.CalledProcessError as error:
        fail(f"{' '.join(command)}: {error.stderr.strip() or error}")


def source_date():
    """Seconds since 1970 that stand in the image: SOURCE_DATE_EPOCH, else the time of the commit."""
    given = os.environ.get("SOURCE_DATE_EPOCH")
    if given:
        return int(given)
    git = subprocess.run(["git", "log", "-1", "--format=%ct"], cwd=ROOT, capture_output=True, text=True)
    return int(git.stdout) if git.returncode == 0 and git.stdout.strip() else 0


def commit():
    git = subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, text=True)
    return git.stdout.strip() if git.returncode == 0 else ""


def shared_libraries(program):
    """The loader and the libraries that a program is linked with."""
    with open(program, "rb") as file:
        if file.read(4) != b"\x7fELF":
            return []
    listing = subprocess.run(["ldd", program], capture_output=True, text=True)
    if listing.returncode != 0:
        return []  # a static program
    if "not found" in listing.stdout:
        fail(f"{program} needs a library that is missing:\n{listing.stdout}")
    return re.findall(r"(/\S+)", listing.stdout)


def path_in_image(library: str, libraries: list[str]) -> str:
    """Libraries go beside libc: without this machine's ld.so.cache, the loader looks only in its default folders."""
    name = os.path.basename(library)
    libc = next((one for one in libraries if os.path.basename(one).startswith("libc.so")), None)
    if libc is None or name.startswith("ld-"):
        return library
    return os.path.join(os.path.dirname(libc), name)


def stripped(program, folder):
    """The program without what only a debugger reads, or as it is where there is no strip."""
    if not shutil.which("strip"):
        return program
    out = folder / program.name
    run("strip", "--strip-debug", "-o", str(out), str(program))
    out.chmod(0o755)
    return out


def debian_package(path):
    """Name and version of the package that a file of the system belongs to."""
    if not shutil.which("dpkg-query"):
        return None
    real = os.path.realpath(path)
    for candidate in (path, real, real.removeprefix("/usr")):
        owner = subprocess.run(["dpkg-query", "--search", candidate], capture_output=True, text=True)
        if owner.returncode == 0:
            name = owner.stdout.split(":")[0]
            version = subprocess.run(["dpkg-query", "--show", "--showformat=${Version}", name], capture_output=True, text=True)
            return name, version.stdout
    return None


def linked_crates(package):
    """What cargo says of the crates that are in the program of a package, that package first."""
    target = f"{platform.machine()}-unknown-linux-gnu"
    metadata = json.loads(run("cargo", "metadata", "--format-version=1", "--locked", "--filter-platform", target))
    packages = {one["id"]: one for one in metadata["packages"]}
    nodes = {one["id"]: one for one in metadata["resolve"]["nodes"]}
    root = next(one["id"] for one in metadata["packages"] if one["name"] == package)
    reached, todo = {root}, [root]
    while todo:
        for dependency in nodes[todo.pop()]["deps"]:
            # Dependencies of builds and tests are not in the program.
            is_normal = any(kind["kind"] is None for kind in dependency["dep_kinds"])
            if is_normal and dependency["pkg"] not in reached:
                reached.add(dependency["pkg"])
                todo.append(dependency["pkg"])
    rest = sorted((packages[one] for one in reached if one != root), key=lambda one: (one["name"], one["version"]))
    return [packages[root], *rest]


def bill_of_materials(name, package, libraries, date):
    """SPDX 2.3: the crates that are in the program, and the system's libraries beside it."""
    crates = linked_crates(package)
    root = crates[0]
    entries, relations = [], []
    for crate in sorted(crates, key=lambda one: (one["name"], one["version"])):
        spdx = "SPDXRef-crate-" + re.sub(r"[^A-Za-z0-9.-]", "-", f"{crate['name']}-{crate['version']}")
        is_ours = crate["source"] is None
        entries.append({
            "SPDXID": spdx,
            "name": crate["name"],
            "versionInfo": crate["version"],
            "downloadLocation": "NOASSERTION" if is_ours else "https://crates.io/api/v1/crates/{name}/{version}/download".format(**crate),
            "filesAnalyzed": False,
            "licenseConcluded": "NOASSERTION",
            "licenseDeclared": (crate["license"] or "NOASSERTION").replace("/", " OR "),
            "copyrightText": "NOASSERTION",
            "externalRefs": [{
                "referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl",
                "referenceLocator": f"pkg:cargo/{crate['name']}@{crate['version']}",
            }],
        })
        kind = "DESCRIBES" if crate is root else "DEPENDENCY_OF"
        root_name = "SPDXRef-crate-" + re.sub(r"[^A-Za-z0-9.-]", "-", f"{root['name']}-{root['version']}")
        if kind == "DESCRIBES":
            relations.append({"spdxElementId": "SPDXRef-DOCUMENT", "relationshipType": kind, "relatedSpdxElement": spdx})
        else:
            relations.append({"spdxElementId": spdx, "relationshipType": kind, "relatedSpdxElement": root_name})
    system = sorted({found for found in map(debian_package, libraries) if found})
    for owner, version in system:
        entries.append({
            "SPDXID": "SPDXRef-system-" + re.sub(r"[^A-Za-z0-9.-]", "-", owner),
            "name": owner,
            "versionInfo": version,
            "downloadLocation": "NOASSERTION",
            "filesAnalyzed": False,
            "licenseConcluded": "NOASSERTION",
            "licenseDeclared": "NOASSERTION",
            "copyrightText": "NOASSERTION",
            "externalRefs": [{
                "referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl", "referenceLocator": f"pkg:deb/debian/{owner}@{version}",
            }],
        })
    body = json.dumps([entries, relations], sort_keys=True)
    return {
        "spdxVersion": "SPDX-2.3",
        "dataLicense": "CC0-1.0",
        "SPDXID": "SPDXRef-DOCUMENT",
        "name": name,
        "documentNamespace": f"https://tiderace.dev/spdx/{name}/{hashlib.sha256(body.encode()).hexdigest()}",
        "creationInfo": {"created": iso(date), "creators": ["Tool: tiderace-packages"]},
        "packages": entries,
        "relationships": relations,
    }


def iso(date):
    return datetime.datetime.fromtimestamp(date, datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
