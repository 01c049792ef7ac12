package lio

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

func mustOpenTarget(t *testing.T, s *Server, cfg iscsi.TargetConfig) {
	t.Helper()
	if err := s.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
}

// TestReservationHolderKeepsACL checks that no change removes the ACL to which the kernel ties a
// reservation. TestLabReservationsSurviveExportChanges checks the reservation itself.
func TestReservationHolderKeepsACL(t *testing.T) {
	k := newFakeConfigfs(t)
	s, err := newServer(t, k)
	if err != nil {
		t.Fatal(err)
	}
	cfg := newTargetConfig("holder", "fenced", "third")
	mustOpenTarget(t, s, cfg)
	acl := portalGroupPath(cfg.Name) + "/acls/" + cfg.Hosts[0].Initiator
	k.nodes["core/fileio_3260/v1/pr/res_holder"] = "SPC-3 Reservation: iSCSI Initiator: " + cfg.Hosts[0].Initiator + ",i,0x800000000001"
	k.nodes[acl+"/tag"] = "original"
	if err := s.Pause(t.Context(), cfg.Name); err != nil || k.nodes[portalGroupPath(cfg.Name)+"/enable"] != "0" {
		t.Fatalf("the target is not disabled: %v", err)
	}
	for _, hosts := range [][]string{{"holder", "fenced"}, {"fenced"}, {"fenced", "holder"}} {
		next := newTargetConfig(hosts...)
		next.Size *= 2
		mustOpenTarget(t, s, next)
		want := noPassword
		if slices.Contains(hosts, "holder") {
			want = cfg.Hosts[0].CHAP.Password
		}
		acls, _ := k.List(portalGroupPath(cfg.Name) + "/acls")
		if k.nodes[acl+"/tag"] != "original" || k.nodes[acl+"/auth/password"] != want || len(acls) != 2 || k.nodes[portalGroupPath(cfg.Name)+"/enable"] != "1" {
			t.Errorf("hosts %q: ACLs %q; the holder's has tag %q and password %q", hosts, acls, k.nodes[acl+"/tag"], k.nodes[acl+"/auth/password"])
		}
	}
}

func TestInitiatorsAreLowercased(t *testing.T) {
	cfg := newTargetConfig("WIN-DB1", "Twin", "twin")
	want := newTargetConfig("WIN-DB1", "twin").Hosts
	want[0].Initiator = "iqn.2020-01.org.example:win-db1"
	if got := lowercaseInitiators(cfg.Hosts); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
