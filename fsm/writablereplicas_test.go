package fsm

import "testing"

func TestWritableReplicasNeedAnAddress(t *testing.T) {
	const (
		pool     = "pools n1 files:1TiB:proto~nfs:with~volume_nfs:with~fence;"
		writable = "create-type any replication=sync failover=auto writable spec.min_copies=1;"
		types    = pool + writable + "create-type plain replication=sync failover=auto spec.min_copies=1;"
		lan      = "add-addresses lan 10 10;"
		create   = "create-fenced home protocol=nfs replicas=n1/files type="
		report   = "; report r-home present url=n1:home;"
		convert  = "create-share home protocol=nfs replicas=n1/files" + report + "retype s-home any convert to=n1/files desired=1"
	)
	for name, test := range map[string]struct {
		script, rejection string
		isWritable        bool
	}{
		"before the upgrade":      {script: pool + "node n1 version=10;" + writable, rejection: "when every node is upgraded"},
		"volumes":                 {script: "create-type any format=block replication=sync failover=auto writable", rejection: "only file shares"},
		"manual failover":         {script: "create-type any replication=sync writable", rejection: "use failover=auto"},
		"asynchronous":            {script: "create-type any replication=dr failover=auto writable", rejection: "are synchronous"},
		"same name":               {script: types + "create-type any replication=sync failover=auto spec.min_copies=1", rejection: "another replication"},
		"no range":                {script: types + create + "any", rejection: "add an address range"},
		"range":                   {script: types + lan + create + "any", isWritable: true},
		"chosen address":          {script: types + create + "any address=10.0.0.9/24", isWritable: true},
		"address removed":         {script: types + lan + create + "any" + report + "set-address s-home"},
		"another type":            {script: types + lan + create + "plain"},
		"retype":                  {script: types + lan + create + "plain" + report + "retype s-home any", isWritable: true},
		"retype, no address":      {script: types + create + "plain" + report + lan + "retype s-home any", rejection: "has no service address"},
		"type update":             {script: types + lan + create + "plain" + report + "update-type plain writable", isWritable: true},
		"type update, no address": {script: types + create + "plain" + report + "update-type plain writable", rejection: "has no service address"},
		"conversion":              {script: types + lan + convert},
		"conversion, no range":    {script: types + convert, rejection: "add an address range"},
	} {
		t.Run(name, func(t *testing.T) {
			v := expectLastCommand(t, test.script, test.rejection)
			if s := v.Share("s-home"); (s != nil && v.HasWritableReplicas(s)) != test.isWritable {
				t.Errorf("has writable replicas: want %t", test.isWritable)
			}
		})
	}
}
