package lio

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

func openDoor(t *testing.T, s *Server, door iscsi.Door) {
	t.Helper()
	if err := s.Open(t.Context(), door); err != nil {
		t.Fatal(err)
	}
}

// TestHolderKeepsACL checks that no change removes the ACL to which the kernel ties a reservation.
// TestLabReservations checks the reservation itself.
func TestHolderKeepsACL(t *testing.T) {
	k := newKernel(t)
	s, err := newServer(t, k)
	if err != nil {
		t.Fatal(err)
	}
	door := doorFor("holder", "fenced", "third")
	openDoor(t, s, door)
	acl := groupOf(door.Name) + "/acls/" + door.Hosts[0].Initiator
	k.nodes["core/fileio_3260/v1/pr/res_holder"] = "SPC-3 Reservation: iSCSI Initiator: " + door.Hosts[0].Initiator + ",i,0x800000000001"
	k.nodes[acl+"/tag"] = "original"
	if err := s.Pause(t.Context(), door.Name); err != nil || k.nodes[groupOf(door.Name)+"/enable"] != "0" {
		t.Fatalf("the target is not disabled: %v", err)
	}
	for _, hosts := range [][]string{{"holder", "fenced"}, {"fenced"}, {"fenced", "holder"}} {
		next := doorFor(hosts...)
		next.Size *= 2
		openDoor(t, s, next)
		want := noPassword
		if slices.Contains(hosts, "holder") {
			want = door.Hosts[0].CHAP.Password
		}
		acls, _ := k.List(groupOf(door.Name) + "/acls")
		if k.nodes[acl+"/tag"] != "original" || k.nodes[acl+"/auth/password"] != want || len(acls) != 2 || k.nodes[groupOf(door.Name)+"/enable"] != "1" {
			t.Errorf("hosts %q: ACLs %q; the holder's has tag %q and password %q", hosts, acls, k.nodes[acl+"/tag"], k.nodes[acl+"/auth/password"])
		}
	}
}

func TestInitiatorsAreFolded(t *testing.T) {
	door := doorFor("WIN-DB1", "Twin", "twin")
	want := doorFor("WIN-DB1", "twin").Hosts
	want[0].Initiator = "iqn.2020-01.org.example:win-db1"
	if got := foldInitiators(door.Hosts); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
