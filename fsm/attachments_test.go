package fsm

import (
	"slices"
	"testing"
)

func TestLossKeepsOnlySoleReplayingHost(t *testing.T) {
	const (
		replays = "allow s-db host web1 rw replays=yes consumer=vm;"
		plain   = "allow s-db host web1 rw;"
		loss    = "mirrors r-db loss"
	)
	for _, test := range []struct {
		name, script string
		isKept       bool
	}{
		{"sole relay", replays + loss, true},
		{"relay that attaches again", replays + replays + loss, true},
		{"other client", plain + loss, false},
		{"relay whose URL was given out", replays + plain + loss, false},
		{"relay after the URL was given out", plain + replays + loss, false},
		{"two relays", replays + "allow s-db host web2 rw replays=yes consumer=vm;" + loss, false},
		{"forced failover", replays + "mirrors r-db members=r-db-2; node-state n1 down; failover s-db:r-db-3:forced", false},
		{
			"iSCSI",
			"pools n1 fast:100GiB slow:100GiB san:100GiB:proto~iscsi; pools n2 fast:100GiB slow:100GiB san:100GiB:proto~iscsi;" +
				"create-type t format=block replication=sync; create-share x type=t format=block protocol=iscsi replicas=n1/san,n2/san;" +
				"report r-x-2 present; mirrors r-x members=r-x-2; report r-x present; allow s-x host web1 rw replays=yes initiator=iqn.a; mirrors r-x loss",
			false,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, test.script)
			if err != nil {
				t.Fatal(err)
			}
			rules := slices.AppendSeq(slices.Collect(v.RulesOf("s-db", "")), v.RulesOf("s-x", ""))
			if len(rules) == 0 {
				t.Fatal("no attachment")
			}
			for _, rule := range rules {
				if rule.State.Denied() == test.isKept {
					t.Errorf("host %s is %s, want it kept: %t", rule.Who, rule.State, test.isKept)
				}
			}
		})
	}
}

func TestSynchronousVolumeHasServiceAddressOverNBD(t *testing.T) {
	v, err := runMirroredScript(t, "set-address s-db to=10.0.0.9/24")
	if err != nil || !v.ServiceAddress("s-db").IsValid() {
		t.Errorf("address %s, error %v", v.ServiceAddress("s-db"), err)
	}
}
