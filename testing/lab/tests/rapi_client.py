"""Calls every method of Ganeti's client (Debian's python3-ganeti-rapi) on a cluster and checks the results.

Expects two nodes and a witness, with a fence agent for node02; one instance, 'lost', whose disk is missing; the ID of an endless
job in DELAY; a user in RAPI_USER and RAPI_PASSWORD; and the cluster's certificate in CA. Leaves node02 powered off.
"""

import os
import tempfile
import threading

from ganeti.rapi.client import GanetiApiError, GanetiRapiClient, GenericCurlConfig

CA = tempfile.NamedTemporaryFile("w", suffix=".crt")
CA.write(os.environ["CA"])
CA.flush()
DELAY = int(os.environ["DELAY"])

methods = {name for name in dir(GanetiRapiClient) if name[0].isupper() and callable(getattr(GanetiRapiClient, name))}
called = set()


class Client(GanetiRapiClient):
    """Records which methods were called."""

    def __getattribute__(self, name):
        if name in methods:
            called.add(name)
        return super().__getattribute__(name)


def connect(host, password=os.environ["RAPI_PASSWORD"]):
    def config(curl, logger):
        GenericCurlConfig(cafile=CA.name, verify_hostname=True)(curl, logger)
        # Otherwise each request also parses all of the system's CAs.
        curl.unsetopt(curl.CAPATH)

    return Client(host, username=os.environ["RAPI_USER"], password=password, curl_config_fn=config)


# Not the master: node02 forwards the requests.
rapi = connect("node02")


def same(found, wanted):
    assert found == wanted, f"{found!r} instead of {wanted!r}"


def done(job):
    """Waits for a job, and the jobs that it submits, to succeed; returns its results."""
    assert isinstance(job, int), job
    info, serial = None, None
    while info is None or info[0] not in ("success", "error", "canceled"):
        change = rapi.WaitForJobChange(job, ["status"], info, serial)
        if change is not None:
            info = change["job_info"]
            serial = max([serial or 0] + [entry[0] for entry in change["log_entries"]])
    status = rapi.GetJobStatus(job)
    assert status["status"] == "success", status
    for result in status["opresult"]:
        if isinstance(result, dict):
            for is_queued, other in result.get("jobs", []):
                assert is_queued, other
                done(other)
    return status["opresult"]


def failed(message, job):
    """Waits for a job to fail with the given message."""
    assert not rapi.WaitForJobCompletion(job, period=0.1)
    status = rapi.GetJobStatus(job)
    assert message in str(status["opresult"]), status


def refused(code, message, method, *args, **kwargs):
    try:
        answer = getattr(rapi, method)(*args, **kwargs)
    except GanetiApiError as error:
        assert error.code == code and message in str(error), f"{method}: {error.code} {error}"
    else:
        raise AssertionError(f"{method} was not refused, but answered {answer!r}: update this test")


def instance():
    return rapi.GetInstance("vm1")


# Waiting for a change of an idle job returns None after 10 seconds.
idle_results = []
listener = threading.Thread(
    target=lambda: idle_results.append(connect("node02").WaitForJobChange(DELAY, ["status"], ["running"], None))
)
listener.start()

# --- the cluster --------------------------------------------------------------------------------------
same(rapi.GetVersion(), 2)
same(len(rapi.GetFeatures()), 4)
info = rapi.GetInfo()
same((info["name"], info["master"], info["default_hypervisor"]), ("cluster01", "node01", "fake"))
same(connect("cluster01").GetInfo(), info)
# The host may have other OS definitions.
same("busybox+default" in rapi.GetOperatingSystems(), True)
reasoned = rapi.RedistributeConfig(reason="a test")
done(reasoned)
same(rapi.GetJobStatus(reasoned)["ops"][0]["reason"][0][:2], ["gnt:user", "a test"])
done(rapi.ModifyCluster(diskparams={"drbd": {"sparse": True}}))
same(rapi.GetInfo()["diskparams"]["drbd"]["sparse"], True)
same(rapi.GetClusterTags(), [])

# --- a missing disk -----------------------------------------------------------------------------------
done(rapi.RecreateInstanceDisks("lost", disks=[0]))
failed("is still there on node 'node01'", rapi.RecreateInstanceDisks("lost", disks=[0]))
done(rapi.DeleteInstance("lost"))

# --- an instance --------------------------------------------------------------------------------------
made = rapi.CreateInstance(
    "create", "vm1", "drbd", [{"size": 64}], [{}], os="busybox+default", pnode="node01", snode="node02", no_install=True,
    beparams={"maxmem": 128, "minmem": 128},
)
done(made)
same(instance()["status"], "ADMIN_down")
done(rapi.StartupInstance("vm1"))
same(rapi.GetInstances(), ["vm1"])
vm1 = instance()
same((vm1["name"], vm1["pnode"], vm1["snodes"], vm1["status"]), ("vm1", "node01", ["node02"], "running"))
same((vm1["disk_template"], vm1["disk.sizes"], vm1["os"]), ("drbd", [64], "busybox+default"))
same([it["uuid"] for it in rapi.GetInstances(bulk=True)], [vm1["uuid"]])
same(rapi.GetInstanceConsole("vm1")["command"], ["gnt-instance", "console", "vm1"])
same(rapi.GetInstanceTags("vm1"), [])
refused(404, "404 Not Found: Nothing matches the given URI", "GetInstance", "vm9")
refused(400, "does not take the parameter 'colour'", "ModifyInstance", "vm1", colour="red")

done(rapi.RebootInstance("vm1", reboot_type="hard"))
done(rapi.MigrateInstance("vm1", mode="live"))
same((instance()["pnode"], instance()["status"]), ("node02", "running"))
done(rapi.FailoverInstance("vm1"))
same((instance()["pnode"], instance()["status"]), ("node01", "running"))
done(rapi.MigrateNode("node01"))
same(instance()["pnode"], "node02")
done(rapi.EvacuateNode("node02", mode="primary-only"))
same(instance()["pnode"], "node01")
done(rapi.ShutdownInstance("vm1", timeout=5))
same((instance()["admin_state"], instance()["status"]), ("down", "ADMIN_down"))
refused(503, "has no console", "GetInstanceConsole", "vm1")
done(rapi.ModifyInstance("vm1", beparams={"vcpus": 2}, nics=[("add", {})]))
same((instance()["beparams"]["vcpus"], len(instance()["nic.macs"])), (2, 2))
done(rapi.GrowInstanceDisk("vm1", 0, 64, wait_for_sync=True))
same(instance()["disk.sizes"], [128])
[shown] = done(rapi.ActivateInstanceDisks("vm1"))
same([disk[0] for disk in shown], ["node01"])
done(rapi.DeactivateInstanceDisks("vm1"))
done(rapi.StartupInstance("vm1"))
same(instance()["status"], "running")
done(rapi.ReplaceInstanceDisks("vm1", mode="replace_on_secondary"))
primary = instance()["pnode"]
same(len(done(rapi.ReplaceInstanceDisks("vm1", mode="replace_on_primary"))), 3)
same((instance()["pnode"], instance()["status"]), (primary, "running"))

# --- jobs ---------------------------------------------------------------------------------------------
assert {made, DELAY} <= set(rapi.GetJobs())
[first] = [job for job in rapi.GetJobs(bulk=True) if job["id"] == made]
same((first["status"], first["summary"]), ("success", ["INSTANCE_CREATE(vm1)"]))
same(rapi.WaitForJobCompletion(made, period=0.1), True)
same(rapi.CancelJob(made)[0], False)
waiting = rapi.ShutdownInstance("vm1", depends=[[DELAY, ["success"]]])
same(rapi.CancelJob(waiting)[0], True)
same(rapi.GetJobStatus(waiting)["status"], "canceled")
same(instance()["status"], "running")
for static, runs in (True, None), (False, "up"):
    described = done(rapi.GetInstanceInfo("vm1", static=static))[0]["vm1"]
    same((described["run_state"], described["be_actual"]["maxmem"]), (runs, instance()["beparams"]["maxmem"]))
    same([disk["size"] for disk in described["disks"]], instance()["disk.sizes"])
tried = rapi.ShutdownInstance("vm1", dry_run=True)
done(tried)
assert "nothing was changed" in rapi.GetJobStatus(tried)["oplog"][0][-1][3]
same(rapi.GetJobStatus(tried)["summary"], ["INSTANCE_SHUTDOWN(vm1) (dry run)"])
same(instance()["status"], "running")

# --- nodes --------------------------------------------------------------------------------------------
same(rapi.GetNodes(), ["node01", "node02", "witness"])
same([node["role"] for node in rapi.GetNodes(bulk=True)], ["M", "C", "R"])
same((rapi.GetNode("node02")["pip"], rapi.GetNode("node01")["pinst_list"]), ("10.0.0.6", ["vm1"]))
same([rapi.GetNodeRole(node) for node in rapi.GetNodes()], ["master", "master-candidate", "regular"])
same(rapi.GetNodeTags("node01"), [])
done(rapi.SetNodeRole("node02", "drained", force=True))
same(rapi.GetNodeRole("node02"), "drained")
done(rapi.ModifyNode("node02", drained=False))
same(rapi.GetNodeRole("node02"), "master-candidate")

# --- queries ------------------------------------------------------------------------------------------
found = rapi.Query("instance", ["name", "pnode"], ["&", ["=", "status", "running"], ["=~", "name", "^vm"]])
same(found["data"], [[[0, "vm1"], [0, "node01"]]])
same(rapi.Query("node", ["name"], ["?", "drained"])["data"], [])
same([field["kind"] for field in rapi.QueryFields("node", ["name", "mtotal"])["fields"]], ["text", "unit"])

# --- tags ---------------------------------------------------------------------------------------------
done(rapi.CreateNetwork("net", "10.2.0.0/24"))
for kind, name in [("Cluster", ()), ("Instance", ("vm1",)), ("Node", ("node01",)), ("Group", ("default",)), ("Network", ("net",))]:
    tags = getattr(rapi, f"Get{kind}Tags")
    done(getattr(rapi, f"Add{kind}Tags")(*name, ["blue", "red"]))
    same(tags(*name), ["blue", "red"])
    done(getattr(rapi, f"Delete{kind}Tags")(*name, ["blue"]))
    same(tags(*name), ["red"])

# --- more instance operations -------------------------------------------------------------------------
[several] = done(rapi.InstancesMultiAlloc([
    rapi.InstanceAllocation("create", "vm2", "diskless", [], [], os="busybox+default", pnode="node01", no_install=True)
]))
same((len(several["jobs"]), rapi.GetInstances()), (1, ["vm1", "vm2"]))
done(rapi.ShutdownInstance("vm1", timeout=5))
done(rapi.RenameInstance("vm1", "vm3", name_check=False, ip_check=False))
same(rapi.GetInstances(), ["vm2", "vm3"])
done(rapi.RenameInstance("vm3", "vm1", name_check=False, ip_check=False))
done(rapi.ReinstallInstance("vm1", os="busybox+default", no_startup=True))
same(instance()["status"], "ADMIN_down")
same(done(rapi.PrepareExport("vm1", "local")), [None])
refused(501, "exports with 'mode'", "PrepareExport", "vm1", "remote")
same(done(rapi.ExportInstance("vm1", "local", "node02", shutdown=True)), [[True, [True]]])
done(rapi.CreateInstance("import", "vm3", "file", [], [{}], src_path="vm1", pnode="node02", start=False, no_install=True))
same(rapi.GetInstance("vm3")["disk.sizes"], instance()["disk.sizes"])
done(rapi.DeleteInstance("vm3"))
done(rapi.DeleteInstance("vm2", shutdown_timeout=5))

# --- groups and networks ------------------------------------------------------------------------------
same(rapi.GetGroups(), ["default"])
done(rapi.CreateGroup("rack2", alloc_policy="last_resort"))
same(rapi.GetGroup("rack2")["alloc_policy"], "last_resort")
done(rapi.ModifyGroup("rack2", alloc_policy="preferred"))
done(rapi.RenameGroup("rack2", "rack3"))
same([(group["name"], group["alloc_policy"]) for group in rapi.GetGroups(bulk=True)][1], ("rack3", "preferred"))
done(rapi.AssignGroupNodes("rack3", ["witness"]))
same(rapi.GetGroup("rack3")["node_list"], ["witness"])
done(rapi.AssignGroupNodes("default", ["witness"]))
done(rapi.DeleteGroup("rack3"))
same(rapi.GetGroups(), ["default"])
done(rapi.ModifyNetwork("net", gateway="10.2.0.1"))
done(rapi.ConnectNetwork("net", "default", "bridged", "br0"))
net = rapi.GetNetwork("net")
same((net["gateway"], net["free_count"], net["group_list"]), ("10.2.0.1", 253, [["default", "bridged", "br0", ""]]))
done(rapi.DisconnectNetwork("net", "default"))
done(rapi.DeleteNetwork("net"))
same(rapi.GetNetworks(), [])

# --- job filters --------------------------------------------------------------------------------------
same(rapi.GetFilters(), [])
rule = rapi.AddFilter(1, [["jobid", [">", "id", 0]]], "ACCEPT")
same(rapi.GetFilters(), [rule])
rapi.ReplaceFilter(rule, 2, [["opcode", ["=", "OP_ID", "OP_TEST_DELAY"]]], "ACCEPT")
same(rapi.GetFilter(rule)["priority"], 2)
rapi.DeleteFilter(rule)
same(rapi.GetFilters(), [])

# --- storage ------------------------------------------------------------------------------------------
[[[place, size]]] = done(rapi.GetNodeStorageUnits("node01", "file", "name,size"))
assert place.startswith("/") and size > 0, (place, size)
# These nodes have no LVM; those in machines.rs do.
failed("'sda' is not among", rapi.ModifyNodeStorageUnits("node01", "lvm-pv", "sda", allocatable=True))
failed("'vg' is not among", rapi.RepairNodeStorageUnits("node01", "lvm-vg", "vg"))

# --- cleanup ------------------------------------------------------------------------------------------
done(rapi.DeleteInstance("vm1", shutdown_timeout=5))
same(rapi.GetInstances(), [])
listener.join()
same(idle_results, [None])

rapi = connect("node02", "wrong")
refused(401, "name or password is wrong", "GetInfo")
rapi = connect("witness")
refused(421, "is a witness", "GetInfo")

rapi = connect("node01")
done(rapi.PowercycleNode("node02"))

same(called, methods)
print(f"{len(methods)} methods were called")
