package fsm

import "testing"

func TestRateLimitsNeedAnEnforcer(t *testing.T) {
	t.Parallel()
	const (
		pools = "pools n1 san:1TiB:proto~iscsi:with~local_disk bare:1TiB:proto~iscsi rdma:1TiB:proto~iser fc:1TiB:proto~fc nvme:1TiB:proto~nvme nbd:1TiB:proto~nbd" +
			" files:1TiB:proto~nfs:with~volume_nfs:with~volume_smb:with~fence;"
		limit  = " spec.total_iops_sec=100;"
		block  = "create-type slow format=block"
		volume = "create-share v type=slow format=block protocol="
		iscsi  = "iscsi replicas=n1/san;"
		nvme   = "nvme replicas=n1/nvme;"
		report = "report r-v present url=n1:v;"
		single = " replication=sync spec.min_copies=1 spec.default_replicas=1"
		many   = block + " spec.multiattach=true spec.total_iops_sec=40;" + volume + nvme + report + "allow s-v host a rw initiator=nqn.2020-01.a:a; allow s-v host b rw initiator=nqn.2020-01.a:b;"
		files  = "create-type slow snapshots mount failover=auto" + single + limit + "create-type fast snapshots mount failover=auto" + single + ";"
		lan    = "add-addresses lan 10 10;"
		nfs    = "create-fenced v protocol=nfs replicas=n1/files type="
		smb    = "create-fenced v protocol=smb replicas=n1/files type="
		snap   = "create-snapshot s-v snap; report r-v present url=n1:v p-snap:present;"
		mount  = "allow s-v ip 10.0.0.7 ro snapshot=p-snap;"
	)
	for name, test := range map[string]struct{ script, rejection string }{
		"synchronous iSCSI":        {block + single + limit + volume + iscsi, ""},
		"plain iSCSI":              {block + limit + volume + iscsi, ""},
		"before the upgrade":       {block + limit + "node n2 version=10;" + volume + iscsi, "iscsi cannot enforce"},
		"node without local disks": {block + limit + volume + "iscsi replicas=n1/bare", "module nbd"},
		"update on such a node":    {block + ";" + volume + "iscsi replicas=n1/bare;" + report + "update-type slow" + limit, "module nbd"},
		"reservations":             {block + " spec.multiattach=true" + limit + volume + iscsi, "SCSI reservations"},
		"iSER":                     {block + limit + volume + "iser replicas=n1/rdma", "consumer=front-end"},
		"Fibre Channel":            {block + limit + volume + "fc replicas=n1/fc", "consumer=front-end"},
		"limits of the host":       {block + " spec.consumer=front-end spec.total_iops_sec=1;" + volume + "fc replicas=n1/fc", ""},

		"few operations":      {block + " spec.total_iops_sec=19;" + volume + iscsi, "total_iops_sec=20"},
		"few bytes":           {block + " spec.total_bytes_sec=4MiB;" + volume + nvme, "total_bytes_sec=5MiB"},
		"NBD has no minimum":  {block + " spec.total_iops_sec=1;" + volume + "nbd replicas=n1/nbd", ""},
		"two hosts":           {many, ""},
		"a third host":        {many + "allow s-v host c rw initiator=nqn.2020-01.a:c", "total_iops_sec=60"},
		"lower for two hosts": {many + "update-type slow spec.total_iops_sec=39", "total_iops_sec=40"},

		"other shares":           {"create-type slow" + limit, "need replication_type=sync"},
		"asynchronous share":     {"create-type slow replication=dr" + limit, "need replication_type=sync"},
		"NFS with an address":    {files + lan + nfs + "slow", ""},
		"NFS without a range":    {files + nfs + "slow", "a service address"},
		"NFS without failover":   {"create-type slow" + single + limit + "create-share v protocol=nfs replicas=n1/files type=slow", "a service address"},
		"address removed":        {files + lan + nfs + "slow;" + report + "set-address s-v", "a service address"},
		"retype with an address": {files + lan + nfs + "fast;" + report + "retype s-v slow", ""},
		"retype without one":     {files + nfs + "fast;" + report + "retype s-v slow", "a service address"},
		"conversion without one": {files + "create-share v protocol=nfs replicas=n1/files;" + report + "retype s-v slow convert to=n1/files desired=1", "a service address"},
		"mount of a snapshot":    {files + lan + nfs + "slow;" + report + snap + mount, "cannot be mounted"},
		"mounted snapshot":       {files + lan + nfs + "fast;" + report + snap + mount + "retype s-v slow", "cannot be mounted"},
		"SMB without an address": {files + smb + "slow", ""},
		"limit, then flush":      {files + smb + "slow;" + report + "update s-v durability=flush", "durability always"},
		"flush, then limit":      {files + smb + "fast;" + report + "update s-v durability=flush; retype s-v slow", "durability always"},
	} {
		t.Run(name, func(t *testing.T) { expectLastCommand(t, pools+test.script, test.rejection) })
	}
}
