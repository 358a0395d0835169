"""Generates a client from the OpenAPI document, and creates, backs up and removes an instance with it."""

import base64
import importlib
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile

import httpx

URL = "https://10.0.0.5:5080"
TLS = ssl.create_default_context(cadata=os.environ["CA"])

with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    pathlib.Path("openapi.json").write_bytes(httpx.get(URL + "/2/openapi.json", verify=TLS).content)
    # The hooks only format the code.
    pathlib.Path("config.json").write_text('{"post_hooks": []}')
    options = "--path openapi.json --config config.json --meta none --output-path generated --fail-on-warning"
    subprocess.run([sys.executable, "-m", "openapi_python_client", "generate", *options.split()], check=True)
    sys.path.insert(0, directory)

    models = importlib.import_module("generated.models")
    login = base64.b64encode(b"tester:correct horse").decode()
    client = importlib.import_module("generated").AuthenticatedClient(URL, token=login, prefix="Basic", verify_ssl=TLS)

    def call(operation: str, *path: str, **arguments: object) -> object:
        reply = importlib.import_module("generated.api." + operation).sync(*path, client=client, **arguments)
        assert not isinstance(reply, models.Problem), reply
        return reply

    def finish(job: int) -> None:
        while (shown := call("jobs.get_2_jobs_job", str(job))).status not in ("success", "error", "canceled"):
            call("jobs.get_2_jobs_job_wait", str(job))
        assert shown.status == "success", shown.opresult

    creation = models.Post2InstancesBody(
        instance_name="vm2",
        hypervisor="fake",
        os_type="noop",
        disk_template=models.Post2InstancesBodyDiskTemplateType0.DRBD,
        disks=[models.Post2InstancesBodyDisksItem(size=8)],
        nics=[],
        name_check=False,
        ip_check=False,
    )
    finish(call("instances.post_2_instances", body=creation))
    instance = call("instances.get_2_instances_instance", "vm2")
    assert (instance.status, instance.disk_sizes) == ("running", [8]), instance

    backup = models.Post2InstancesInstanceBackupBody(target="local")
    finish(call("instances.post_2_instances_instance_backup", "vm2", body=backup))
    history = call("backups.get_2_backups_targets_target_history", "local", instance="vm2")
    assert [entry.instance for entry in history] == ["vm2"], history

    finish(call("instances.delete_2_instances_instance", "vm2"))
    assert [instance.id for instance in call("instances.get_2_instances")] == ["vm1"]
