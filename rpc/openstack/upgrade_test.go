package openstack_test

import (
	"cmp"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// registerPeer sets the command version of a second node, which never runs.
func (c *cloud) registerPeer(version uint32) {
	c.t.Helper()
	peer := cairn.Node{ID: "peer", Name: "peer", Address: c.server.HTTPAddress(), CommandVersion: version}
	var commands []fsm.Command
	if hash := make([]byte, 32); c.first.Member().View().Node(peer.ID) == nil {
		token := cairn.JoinToken{ID: "token", Node: peer.ID, Name: peer.Name, SecretHash: hash, ExpiresAt: 1 << 62}
		commands = append(commands, &fsm.CreateJoinToken{Token: token}, &fsm.ConsumeJoinToken{ID: token.ID, SecretHash: hash, KeyHash: hash})
	}
	for _, command := range append(commands, &fsm.RegisterNode{Node: peer}) {
		result, err := c.first.Member().Apply(c.t.Context(), fsm.Meta{At: time.Now().UnixNano(), Actor: "cluster"}, command)
		c.must(cmp.Or(err, result.Err))
	}
}

func TestCinderWorksDuringUpgrade(t *testing.T) {
	t.Parallel()
	nova := startNova(t)
	catalog := fmt.Sprintf(`"catalog": [{"type": "compute", "endpoints": [{"interface": "internal", "region_id": "RegionOne", "url": %q}]}]`, nova.URL+"/v2.1")
	// One body serves as a token and as the catalog.
	keystone := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			w.Header().Set("X-Subject-Token", "service")
			w.WriteHeader(http.StatusCreated)
		}
		_, _ = fmt.Fprintf(w, `{"token": {"user": {"id": "u1"}, "roles": [{"name": "admin"}], "expires_at": "2200-01-01T00:00:00Z", "project": {"id": "p1"}, %s}, %[1]s}`, catalog)
	}))
	t.Cleanup(keystone.Close)
	c := startCloudWithKeystone(t, keystone.URL)
	c.registerPeer(fsm.VolumeUseVersion - 1)
	v := (&session{c, "token"}).newTestVolume(t, "")

	started, err := c.api.Volumes().ReimageVolume(t.Context(), &pb.ReimageVolumeRequest{Volume: v.id})
	c.must(err)
	_, err = c.api.Volumes().RenewLease(t.Context(), &pb.RenewLeaseRequest{Id: started.GetTask().GetId(), Failure: "EIO"})
	c.must(err)
	v.awaitField(v.path, "volume.status", "error")
	v.act(202, "os-reset_status", `{"status": "available"}`)
	v.act(202, "os-update_readonly_flag", `{"readonly": true}`)
	v.attach(instanceA, "h1")
	v.check("in-use", "h1 ro")
	v.act(202, "os-extend", `{"new_size": 2}`)
	(&existingCloud{cloud: c, nova: nova}).expectEvent("2.51", "volume-extended", instanceA, v.id)

	unplaced := "/volume/v3/volumes/" + c.putDocument(&pb.Document{Kind: "openstack.unplaced-volume", Project: "p1", Data: `{"type": "volume"}`})
	v.expect(202, "DELETE "+unplaced, "")
	v.expect(404, "GET "+unplaced, "")

	c.registerPeer(fsm.CurrentVersion)
	got, err := c.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: v.id})
	if s := got.GetShare(); !s.GetReadOnly() || s.GetIncomplete() != "" || len(s.GetReservations()) != 1 {
		t.Errorf("got %v (%v), want a complete volume that is read-only and reserved", s, err)
	}
}
