package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// multipathSetup creates the NVMe volume z on n2, with a mirror on n3. n1 is spare.
func multipathSetup() (script string) {
	for _, node := range []string{"n1", "n2", "n3"} {
		script += fmt.Sprintf("node %[1]s version=%[2]d portal=%[1]s:1; pools %[1]s fast:100GiB:proto~nbd slow:100GiB disk:100GiB:proto~nvme;", node, CurrentVersion)
	}
	return script + "create-share z type=sync format=block protocol=nvme replicas=n2/disk,n3/disk; report r-z-2 present; mirrors r-z members=r-z-2; report r-z present;"
}

func TestMultipathAttachments(t *testing.T) {
	const (
		attach   = "allow s-z host h rw id=h initiator=nqn.h"
		followed = attach + ";report r-z present;"
		single   = attach + " portals=n2:1;report r-z present;"
		both     = attach + " portals=n2:1,n3:1;report r-z present;"
		promote  = "promote s-z r-z-2"
		move     = "move s-z r-z r-new n1/disk"
	)
	for name, c := range map[string]struct {
		script, rejection string
		health            cairn.Health // of the condition no_path, if there is one
	}{
		"no initiator":        {script: "allow s-z host h rw", rejection: "/etc/nvme/hostnqn"},
		"iSCSI name":          {script: "allow s-z host h rw initiator=iqn.h", rejection: "starts with nqn."},
		"comma":               {script: attach + ",x", rejection: "starts with nqn."},
		"long name":           {script: attach + strings.Repeat("h", cairn.MaxInitiatorLength), rejection: "starts with nqn."},
		"network":             {script: attach + " network=10.0.0.0/24"},
		"any address":         {script: attach + " network=0.0.0.0/0", rejection: "want the host's IP address"},
		"keys become address": {script: followed + attach + " network=10.0.0.0/24", rejection: "detach the volume first"},
		"incoming":            {script: followed + "allow s-z host b rw initiator=nqn.b incoming=yes"},

		"follower/promotion":    {script: followed + promote},
		"follower/move":         {script: followed + move},
		"two paths/promotion":   {script: both + promote},
		"two paths/move":        {script: both + move, rejection: "no path to node n1"},
		"one path/promotion":    {script: single + promote, rejection: "no path to node n3", health: cairn.HealthDegraded},
		"one path/detached":     {script: single + "deny h"},
		"path is added":         {script: single + attach + " portals=n3:1;" + promote, rejection: "no path to node n3", health: cairn.HealthDegraded},
		"path is connected":     {script: single + attach + " portals=n3:1; loop-recovers n3 path instance=h;" + promote},
		"host starts to follow": {script: single + followed + promote},
		"portal changes":        {script: both + fmt.Sprintf("node n2 version=%d portal=n2:2", CurrentVersion), health: cairn.HealthUnavailable},
		"lost path/promotion":   {script: followed + "loop-fails n3 path s-z instance=h;" + promote, rejection: "no path to node n3", health: cairn.HealthDegraded},
		"lost path/primary":     {script: both + "loop-fails n2 path s-z instance=h", health: cairn.HealthUnavailable},
		"lost path/spare":       {script: followed + "loop-fails n1 path s-z instance=h;" + move, rejection: "no path to node n1"},
		"lost path/detached":    {script: both + "loop-fails n3 path s-z instance=h; deny h"},
		"node omits portal":     {script: single + fmt.Sprintf("node n3 version=%d", CurrentVersion), health: cairn.HealthDegraded},
	} {
		t.Run(name, func(t *testing.T) {
			v, err := runMirroredScript(t, multipathSetup()+c.script)
			if (err == nil) != (c.rejection == "") || err != nil && !strings.Contains(err.Error(), c.rejection) {
				t.Errorf("got the error %v, want %q", err, c.rejection)
			}
			var health cairn.Health
			for condition := range v.Conditions() {
				if condition.Reason == cairn.ReasonNoPath {
					health = condition.Health
				} else if condition.Reason == cairn.LoopPath.Reason() {
					t.Errorf("the loop has a condition of its own: %s", condition.Message)
				}
			}
			if health != c.health {
				t.Errorf("no_path has the health %q, want %q", health, c.health)
			}
			if isAvoided := fitness.Rate(v, v.Replica("r-z-2"))&fitness.NoPath != 0; isAvoided != (c.health == cairn.HealthDegraded) {
				t.Errorf("a failover avoids the mirror: %t", isAvoided)
			}
		})
	}
}

func TestMultipathVolumeTakesNoServiceAddress(t *testing.T) {
	const attach = "allow s-z host h rw initiator=nqn.h; report r-z present;"
	for _, script := range []string{attach + "client-range lan 10.0.0.0/24 10.0.0.9", "client-range lan 10.0.0.0/24 10.0.0.9;" + attach} {
		v, err := runMirroredScript(t, multipathSetup()+script)
		if err != nil {
			t.Fatal(err)
		}
		if address, conditions := v.ServiceAddress("s-z"), v.addressConditions(v.Share("s-z")); address.IsValid() || len(conditions) > 0 {
			t.Errorf("after %q: the address is %s, and the conditions are %v", script, address, conditions)
		}
	}
}

func TestPortalsStartWithReplicasAndOmitNodesThatAreDown(t *testing.T) {
	for script, want := range map[string][]string{
		"":                               {"n2:1", "n3:1", "n1:1"},
		"node-state n3 down":             {"n2:1", "n1:1"},
		"node-state n2 down":             {"n2:1", "n3:1", "n1:1"},
		"pools n1 fast:100GiB:proto~nbd": {"n2:1", "n3:1"},
	} {
		v, err := runMirroredScript(t, multipathSetup()+script)
		if got := v.PortalsOf(v.Share("s-z")); err != nil || !slices.Equal(got, want) {
			t.Errorf("after %q: %v, %v; want %v", script, got, err, want)
		}
	}
}

func TestFencedMultipathHostRetainsItsAddressAndPaths(t *testing.T) {
	v, err := runMirroredScript(t, multipathSetup()+"allow s-z host h rw initiator=nqn.h network=10.0.0.0/24 portals=n2:1; report r-z present; mirrors r-z loss")
	if fenced := v.Share("s-z").FencedHosts; err != nil || len(fenced) != 1 || fenced[0].Network != "10.0.0.0/24" || fenced[0].Portals != "n2:1" {
		t.Errorf("fenced hosts: %+v, %v", fenced, err)
	}
}
