# TestTempestWithMirroredTypes appends this to the utils.py of Manila's plugin. The original function
# takes every extra spec for a capability, and may choose a pool that already has a mirror.
import json
import subprocess

_choose_matching_backend = choose_matching_backend


def choose_matching_backend(share, pools, share_type):
    shown = json.loads(subprocess.check_output(["cairn", "share", "show", share["id"], "-o", "json"]))
    nodes = {replica["node"] for replica in shown["replicas"]}
    free = [pool for pool in pools if pool["name"].split("@")[0] not in nodes]
    ignored = ("cairn:synchronous", "failover", "replication_type")
    specs = {key: value for key, value in share_type["extra_specs"].items() if key not in ignored}
    return _choose_matching_backend(share, free, {"extra_specs": specs})
