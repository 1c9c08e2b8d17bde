"""The secrets of renderings without a cluster, which a job generates."""

from commands import eventually, refused
from release import Release

USERS = {"rbac": {"create": True}}
PRUNE = ["--prune", "--selector=app.kubernetes.io/instance=lockstep", "--prune-allowlist=core/v1/Secret"]


def generated(release: Release) -> None:
    """Later renderings change no secret. Lost secrets are replaced, and the wrong password is reported."""
    with release.step("apply a rendering", 3):
        release.apply_rendering(auth=USERS)
        release.client.password = eventually(release.root_password, 120)
    first = secrets(release)
    release.write()
    with release.step("apply it again, and prune", 3):
        apply_and_wait(release, *PRUNE, auth=USERS)
    assert secrets(release) == first
    release.stop_writing()

    release.kubectl("delete", "secrets", "--all")
    apply_and_wait(release, auth=USERS)
    assert all(new != old for new, old in zip(secrets(release), first, strict=True))

    def is_reported() -> None:
        logs = release.kubelet.logs.glob(f"{release.namespace}.lockstep-retain-*.log")
        assert any("invalid user ID or password" in log.read_text() for log in logs)

    eventually(is_reported, 120)
    with release.step("start all pods with the new secrets", 3):
        release.kubectl("delete", "pods", "--all")
    eventually(lambda: release.has_logged(0, "root has another password"))


def defaults(release: Release) -> None:
    """With default values, a new release is closed, and an existing one stays as it is."""
    unset = {"rbac": {}}
    with release.step("install, and upgrade", 1):
        for _ in range(2):
            release.apply(replicaCount=1, auth=unset)
        release.client.password = release.root_password()
    refused("user name is empty", lambda: release.pod(0).execute("lockstepctl", "get", "a"))
    release.apply(auth={"rbac": {"create": False}})
    release.apply(auth=unset)
    assert "--root-password-file" not in release.helm("get", "manifest", "lockstep")
    assert "To close the cluster" in release.helm("get", "notes", "lockstep")


def secrets(release: Release) -> list[dict[str, str]]:
    return [release.pod(0).secret(name) for name in ["lockstep", "lockstep-peer-tls"]]


def apply_and_wait(release: Release, *flags: str, **values: object) -> None:
    release.kubectl("delete", "jobs", "--all")  # as their time limit does
    release.apply_rendering(*flags, **values)
    [job] = [name for name in release.kubectl("get", "jobs", "-o=name").split() if "-secrets-" in name]
    release.kubectl("wait", job, "--for=condition=Complete", "--timeout=120s")
