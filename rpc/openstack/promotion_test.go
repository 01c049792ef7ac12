package openstack_test

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// addNode starts another node in this process. It has its own zone, and no OpenStack APIs.
func (c *cloud) addNode() (_ *local.Server, shutDown func()) {
	c.t.Helper()
	server, err := c.layout.Prepare()
	c.must(err)
	text, err := os.ReadFile(server.File)
	c.must(err)
	config, err := node.ParseConfig(text)
	c.must(err)
	token, err := c.api.Nodes().CreateNodeToken(c.t.Context(), &pb.CreateNodeTokenRequest{Name: server.Name})
	c.must(err)
	c.must(node.Join(c.t.Context(), config, token.GetToken()))
	shutDown = c.serve(config)
	c.await("the pool of "+server.Name, func() bool {
		_, err := c.api.Pools().GetPool(c.t.Context(), &pb.GetPoolRequest{Pool: server.Name + "/data"})
		return err == nil
	})
	return server, shutDown
}

func (c *cloud) awaitVoters() {
	c.t.Helper()
	c.await("every node to vote", func() bool {
		status, err := c.api.Cluster().GetClusterStatus(c.t.Context(), &pb.GetClusterStatusRequest{})
		c.must(err)
		return !slices.ContainsFunc(status.GetMembers(), func(m *pb.Member) bool { return m.GetRole() == "non-voter" })
	})
}

// createPair returns the ID of a new share, and the path of its standby, which is in sync.
func (s *session) createPair(active, standby *local.Server) (share, replica string) {
	s.t.Helper()
	s.admin.expect(200, "POST /share/v2/types", `{"share_type": {"name": "pair", "extra_specs": {"driver_handles_share_servers": "False", "replication_type": "dr"}}}`)
	share = s.expect(200, "POST "+sharesPath, fmt.Sprintf(
		`{"share": {"size": 1, "share_proto": "WEBDAV", "share_type": "pair", "availability_zone": %q}}`, active.Zone())).get("share.id")
	s.awaitField(sharesPath+"/"+share, "share.status", "available")
	replica = "/share/v2/share-replicas/" + s.expect(202, "POST /share/v2/share-replicas", fmt.Sprintf(
		`{"share_replica": {"share_id": %q, "availability_zone": %q}}`, share, standby.Zone())).get("share_replica.id")
	s.awaitField(replica, "share_replica.replica_state", "in_sync")
	s.awaitField(replica, "share_replica.status", "available")
	return share, replica
}

func TestOnlyAdministratorPromotesWhileActiveNodeIsDown(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	second, shutDown := c.addNode()
	c.addNode() // keeps the quorum when the second node stops
	share, replica := ann.createPair(second, c.server)
	c.awaitVoters()

	shutDown()
	c.await("the node to be down", func() bool { return c.nativeShare(share).GetFault().GetCode() == string(cairn.FaultNodeDown) })
	if got := ann.do("POST "+replica+"/action", `{"promote": null}`); got.status != 400 && got.status != 403 {
		t.Fatalf("a member's promotion: got %d %s", got.status, got.body)
	}
	c.admin.expect(202, "POST "+replica+"/action", `{"promote": null}`)
	ann.awaitField(replica, "share_replica.replica_state", "active")
	if s := c.nativeShare(share); s.GetStatus() != "available" || s.GetReplicas()[0].GetNode() != c.server.Name {
		t.Errorf("after the promotion: %v", s)
	}
}

func TestShareIsDeletedWhileItsStandbyIsStuckOnDownNode(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	second, shutDown := c.addNode()
	c.addNode() // keeps the quorum when the second node stops
	share, replica := ann.createPair(c.server, second)
	c.awaitVoters()

	shutDown()
	ann.expect(409, "DELETE "+sharesPath+"/"+share, "")
	ann.expect(202, "DELETE "+replica, "")
	ann.expect(200, "GET "+replica, "")
	ann.expect(202, "DELETE "+sharesPath+"/"+share, "")
	ann.awaitGone(sharesPath + "/" + share)
}
