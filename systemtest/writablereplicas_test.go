package systemtest

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const manilaReplicas = "/share/v2/share-replicas"

// writableShare is an NFS share that Manila has created, with a client at each replica's location.
type writableShare struct {
	*volumeShareCluster
	manila  *cloud
	state   *replicatedShare
	clients map[string]*nfsclient.Client // by the ID of the replica
}

func TestWritableReplicas(t *testing.T) {
	t.Parallel()
	withPreparedVolumeShares(t, 3, "[openstack]\n", func(*local.Server) {}, func(c *volumeShareCluster) {
		s := createWritableShare(c)
		s.expectSharedWrites("first", 3)
		s.awaitSingleCopy(false)

		first, lost := s.primary(), s.state.activeServer()
		for id := range s.clients {
			if id != first {
				s.manila.call("POST "+manilaReplicas+"/"+id+"/action", `{"promote": null}`)
			}
		}
		if share, err := s.state.getShare(c.ctx); err != nil || share.GetTask().GetKind() == "promote" || s.primary() != first {
			c.t.Fatalf("promoting an active replica has moved the primary: %v, %v", share, err)
		}

		for _, other := range c.Servers() {
			if other != lost {
				s.manila.server = other
			}
		}
		c.mustSucceed(lost.Kill())
		s.state.awaitActiveReplicaMoved(lost)
		s.awaitState(first, "out_of_sync")
		s.expectSharedWrites("after the loss", 2)
		s.expectRejection("POST "+manilaReplicas+"/"+first+"/action", `{"reset_replica_state": {"replica_state": "active"}}`, "is out_of_sync")
		c.mustSucceed(lost.Start())
		s.awaitState(first, "active")

		deleted := s.primary()
		s.manila.call("DELETE "+manilaReplicas+"/"+deleted, "")
		s.manila.awaitFields(manilaReplicas+"?share_id=$share", jsonFields{"share_replicas.#": 2})
		delete(s.clients, deleted)
		s.expectSharedWrites("after the deletion", 2)
		s.loseOnlyMirror()
		for _, client := range s.clients {
			c.expectContent(client, "first "+deleted, deleted)
			c.mustSucceed(client.Close()) // It needs the address.
		}

		// Without an address, no location leads to the next primary.
		c.mustRun(nil, "share", "set-address", s.state.name, "none")
		s.manila.awaitFields(manilaReplicas+"?share_id=$share", jsonFields{"share_replicas.0.replica_state": "active", "share_replicas.1.replica_state": "in_sync"})
		testWritableTypeInManifest(c)
	})
}

func createWritableShare(c *volumeShareCluster) *writableShare {
	m := logInToCloud(c.cluster)
	m.create("type", "/share/v2/types", `{"share_type": {"name": "any", "extra_specs": {"driver_handles_share_servers": "False", "replication_type": "writable"}}}`, "")
	m.create("share", "/share/v2/shares", `{"share": {"size": 1, "share_proto": "NFS", "share_type": "any"}}`, "available")
	m.awaitFields("/share/v2/shares/$share", jsonFields{"share.replication_type": "writable", "share.has_replicas": false})
	s := &writableShare{c, m, &replicatedShare{c.cluster, m.expand("$share"), ""}, map[string]*nfsclient.Client{}}
	m.call("POST /share/v2/shares/$share/action", `{"allow_access": {"access_type": "ip", "access_to": "0.0.0.0/0"}}`)
	ids := []string{s.primary()}
	s.expectRejection("DELETE "+manilaReplicas+"/"+ids[0], "", "add another one first")
	s.awaitSingleCopy(true)
	for range 2 {
		m.create("replica", manilaReplicas, `{"share_replica": {"share_id": "$share"}}`, "available")
		if got := m.call("GET "+manilaReplicas+"/$replica", ""); got["share_replica.replica_state"] != "active" || got["share_replica.cast_rules_to_readonly"] != false {
			c.t.Fatalf("an available replica: got %v, want it active and writable", got)
		}
		ids = append(ids, m.expand("$replica"))
	}
	m.awaitFields("/share/v2/shares/$share", jsonFields{"share.access_rules_status": "active", "share.has_replicas": true})
	for _, id := range ids {
		s.clients[id] = c.mount(s.location(id), id)
	}
	return s
}

// loseOnlyMirror checks that a write with one copy is acknowledged only when Manila and the status
// report that.
func (s *writableShare) loseOnlyMirror() {
	s.t.Helper()
	s.awaitSingleCopy(false)
	share, err := s.state.getShare(s.ctx)
	s.mustSucceed(err)
	mirror := share.GetReplicas()[1]
	s.manila.server = s.state.activeServer()
	s.mustSucceed(s.Server(mirror.GetNode()).Kill())
	s.mustSucceed(s.clients[mirror.GetId()].WriteFile(s.ctx, "alone", []byte("one copy")))
	if state := s.manila.call("GET "+manilaReplicas+"/"+mirror.GetId(), "")["share_replica.replica_state"]; state != "out_of_sync" || !s.hasSingleCopy() {
		s.t.Errorf("after a write without the mirror: it is %v, and the status is:\n%s", state, s.runCLI("status").stdout)
	}
	s.mustSucceed(s.Server(mirror.GetNode()).Start())
	s.awaitState(mirror.GetId(), "active")
	s.awaitSingleCopy(false)
}

func (s *writableShare) hasSingleCopy() bool {
	return strings.Contains(s.runCLI("status", "-o", "json").stdout, string(cairn.ReasonSingleCopy))
}

func (s *writableShare) awaitSingleCopy(want bool) {
	s.t.Helper()
	s.waitUntil(syncTimeout, fmt.Sprint("single_copy: ", want), func(context.Context) (bool, error) { return s.hasSingleCopy() == want, nil })
}

func (s *writableShare) primary() string {
	s.t.Helper()
	share, err := s.state.getShare(s.ctx)
	s.mustSucceed(err)
	return share.GetReplicas()[0].GetId()
}

func (s *writableShare) location(replica string) string {
	s.t.Helper()
	path := manilaReplicas + "/" + replica + "/export-locations"
	s.manila.awaitFields(path, jsonFields{"export_locations.#": 1})
	return fmt.Sprint(s.manila.call("GET "+path, "")["export_locations.0.path"])
}

func (s *writableShare) awaitState(replica, state string) {
	s.t.Helper()
	s.manila.awaitFields(manilaReplicas+"/"+replica, jsonFields{"share_replica.replica_state": state})
}

func (s *writableShare) expectRejection(request, body, reason string) {
	s.t.Helper()
	if status, text := s.manila.send(request, body); status != http.StatusBadRequest || !strings.Contains(string(text), reason) {
		s.t.Errorf("%s: got %d %s, want 400 with %q", request, status, text, reason)
	}
}

// expectSharedWrites writes through each replica's location, and reads through all of them. The
// writers have mounted them at the start, and the readers look them up now.
func (s *writableShare) expectSharedWrites(name string, activeReplicas int) {
	s.t.Helper()
	for id, client := range s.clients {
		s.mustSucceed(client.WriteFile(s.ctx, name+" "+id, []byte(id)))
	}
	for id := range s.clients {
		reader := s.mount(s.location(id), name+id)
		for writer := range s.clients {
			s.expectContent(reader, name+" "+writer, writer)
		}
		s.mustSucceed(reader.Close())
	}
	const all = "/share/v2/shares/$share/export_locations"
	s.manila.awaitFields(all, jsonFields{"export_locations.#": activeReplicas})
	listed := s.manila.call("GET "+all, "")
	for i := range activeReplicas {
		entry := fmt.Sprint("export_locations.", i)
		s.manila.awaitFields(fmt.Sprint(all, "/", listed[entry+".id"]), jsonFields{"export_location.share_instance_id": listed[entry+".share_instance_id"]})
	}
}

func testWritableTypeInManifest(c *volumeShareCluster) {
	file := c.writeManifest(`types:
  - {name: native, specs: {replication_type: writable}}
project: default
shares:
  - {name: team, size: 300M, type: native, protocol: nfs, replicas: 2}
`)
	c.mustRunForOutput("apply", "-f", file)
	if out := c.mustRunForOutput("diff", "-f", file); out != "" {
		c.t.Errorf("diff after apply = %s, want no changes", out)
	}
	var share cairnv1.Share
	c.mustRun(&share, "share", "show", "team")
	if at := share.GetReplicas()[1].GetLocations(); len(at) == 0 || at[0].GetUrl() != share.GetLocations()[0].GetUrl() || at[0].GetReadOnly() {
		c.t.Errorf("the mirror has the locations %v, want those of the share, %v", at, share.GetLocations())
	}
	c.runCLI("type", "create", "manual", "--spec", "replication_type=writable", "--spec", "failover=manual").expectFailure(c.t, exitUsage, "use failover=auto")
	c.mustRun(nil, "address-range", "remove", "lan", "--keep-assigned")
	c.runCLI("share", "create", "late", "--size", "300MiB", "--type", "native", "--proto", "nfs").expectFailure(c.t, exitPrecondition, "add an address range")
}
