"""Installs the programs of a Kubernetes release from conda-forge, or builds them from its Go module, and keeps them
beside the real etcds."""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile

ORACLES = pathlib.Path(os.environ.get("LOCKSTEP_ORACLES") or pathlib.Path.home() / ".cache/lockstep-oracles")
MODULE = "k8s.io/kubernetes"
# The programs of Kubernetes' own tests, and how Go builds each.
TEST_PROGRAMS = {"e2e.test": ["test", "-c", "-vet=off", f"{MODULE}/test/e2e"],
                 "ginkgo": ["build", "github.com/onsi/ginkgo/v2/ginkgo"]}


class Missing(Exception):
    """A program cannot be had here."""


def packaged_programs(version):
    """Returns the directory with conda-forge's kubeadm, kubectl and control plane of a release. Installs them once."""
    prefix = ORACLES / f"kubernetes-{version}"
    packages = ["kubernetes-server", "kubernetes-client", "kubernetes-node"]
    if not all(list(prefix.glob(f"conda-meta/{name}-{version}-*.json")) for name in packages):
        if not shutil.which("micromamba"):
            raise Missing(f"{prefix} lacks {', '.join(packages)}, and there is no micromamba to install them")
        # `create` refuses a directory that has built programs.
        (prefix / "conda-meta").mkdir(parents=True, exist_ok=True)
        (prefix / "conda-meta/history").touch()
        run(["micromamba", "install", "--yes", "--prefix", str(prefix), "--override-channels", "--channel=conda-forge",
             *(f"{name}={version}" for name in packages)])
    return prefix / "bin"


def programs(version, names):
    """Returns the directory with these programs of a release, such as `1.36.4`. Builds those that it lacks."""
    folder = ORACLES / f"kubernetes-{version}"
    missing = [name for name in names if not os.access(folder / name, os.X_OK)]
    if missing:
        go = shutil.which("go")
        if not go:
            raise Missing(f"{folder} lacks {', '.join(missing)}, and there is no Go to build them")
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="lockstep-kubernetes-") as module:
            write_module(go, version, pathlib.Path(module))
            for name in missing:
                print(f"building {name} {version}; the first program of a release takes some minutes", flush=True)
                build(go, version, module, name, folder)
    return folder


def api_fixtures(version):
    """Returns the directory in which Kubernetes keeps an object of each kind with every field set, as protobuf and as
    JSON."""
    if not shutil.which("go"):
        raise Missing("there is no Go to download the module k8s.io/api")
    module = run(["go", "mod", "download", "-json", f"k8s.io/api@v0{version.removeprefix('1')}"], cwd="/")
    return pathlib.Path(json.loads(module)["Dir"]) / "testdata/HEAD"


def write_module(go, version, module):
    """Writes the `go.mod` of a module that uses this release.

    The release's own `go.mod` takes the other modules of Kubernetes from directories of its repository. These modules
    are published with the same minor and patch version, as v0.36.4 for v1.36.4.
    """
    release = json.loads(run([go, "mod", "download", "-json", f"{MODULE}@v{version}"], cwd=module))
    described = json.loads(run([go, "mod", "edit", "-json", release["GoMod"]], cwd=module))
    published = "v0" + version.removeprefix("1")
    lines = ["module programs", f"go {described['Go']}", f"require {MODULE} v{version}"]
    lines += [f"replace {replace['Old']['Path']} => {replace['Old']['Path']} {published}"
              for replace in described["Replace"] if replace["New"]["Path"].startswith("./staging/")]
    (module / "go.mod").write_text("\n".join(lines) + "\n")


def build(go, version, module, name, folder):
    major, minor, _ = version.split(".")
    stamps = {"gitVersion": f"v{version}", "gitMajor": major, "gitMinor": minor, "gitTreeState": "clean"}
    flags = [f"-X {package}/version.{key}={value}" for package in ["k8s.io/component-base", "k8s.io/client-go/pkg"]
             for key, value in stamps.items()]
    # The build uses at most half of the processors, and only while nothing else needs them.
    at_once = max(1, (os.cpu_count() or 1) // 2)
    new = folder / f"{name}.new"
    *verb, package = TEST_PROGRAMS.get(name, ["build", f"{MODULE}/cmd/{name}"])
    command = ["nice", "-n", "19", go, *verb, "-mod=mod", f"-p={at_once}", "-trimpath", "-o", str(new)]
    if name in TEST_PROGRAMS:
        # The tests mostly wait for the API server, so optimized code would only make their build longer.
        command += ["-gcflags=all=-N -l -dwarf=false"]
    command += ["-ldflags", " ".join(["-s -w", *flags]), package]
    run(command, cwd=module, env={**os.environ, "CGO_ENABLED": "0", "GOGC": "400"})
    # Renamed when it is complete, so that an interrupted build is repeated.
    new.rename(folder / name)


def run(command, **words):
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **words)
    if done.returncode:
        raise Missing(f"{' '.join(command)}\n{done.stdout}{done.stderr}")
    return done.stdout
