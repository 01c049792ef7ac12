package systemtest

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/testkit/blockwriter"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSyncVolumeSurvivesNodeFailures fails the nodes of a volume with three replicas under a writer.
// The writer must see no error and lose no block, and the replicas must become equal again.
func TestSyncVolumeSurvivesNodeFailures(t *testing.T) {
	t.Parallel()
	v := startCluster(t, 3).createSyncVolume("db", "mirrored", 3)
	v.runStep("kill a mirror", func(v *syncVolume) { v.writeWithout(v.serverOf(mirrorIndex)) })
	v.runStep("suspend a mirror", func(v *syncVolume) {
		s := v.serverOf(mirrorIndex)
		v.mustSucceed(s.Signal(syscall.SIGSTOP))
		v.awaitWrites()
		v.mustSucceed(s.Signal(syscall.SIGCONT))
	})
	v.runStep("kill the primary", func(v *syncVolume) { v.writeWithout(v.serverOf(primaryIndex)) })
	v.runStep("suspend the primary", (*syncVolume).testSuspendedPrimary)
	v.runStep("promote a mirror", func(v *syncVolume) {
		to := v.serverOf(mirrorIndex)
		v.runUntilAccepted("share", "promote", v.id, "--to", to.Name)
		if got := v.serverOf(primaryIndex); got != to {
			v.t.Errorf("the primary is on %s, want %s", got.Name, to.Name)
		}
	})
	v.runStep("kill all nodes", func(v *syncVolume) { v.restartAll((*local.Server).Kill) })
	v.runStep("stop all nodes", func(v *syncVolume) {
		v.restartAll(func(s *local.Server) error { return s.Stop(v.t.Context()) })
	})
	v.runStep("delete the primary's file", (*syncVolume).testDamagedPrimary)
}

// testDamagedPrimary checks that a primary hands over once it finds its object damaged, and that the
// operator can replace it.
func (v *syncVolume) testDamagedPrimary() {
	old := v.awaitInSync().GetReplicas()[primaryIndex]
	v.mustSucceed(os.Remove(filepath.Join(v.replicaDir(old), "data/disk")))
	v.mustRun(nil, "snapshot", "create", v.id, "wake", "--wait=false") // The periodic check takes a minute.
	v.awaitVolume("the damaged replica to be a faulty mirror", func(volume *cairnv1.Share) error {
		if !slices.ContainsFunc(volume.GetReplicas(), func(r *cairnv1.Replica) bool {
			return r.GetId() == old.GetId() && r.GetState() == "out_of_sync" && strings.Contains(r.GetFault().GetMessage(), "data is missing")
		}) {
			return fmt.Errorf("replicas: %v", volume.GetReplicas())
		}
		return nil
	})
	v.awaitWrites()
	v.waitUntil(syncTimeout, "the removal of the damaged replica", func(context.Context) (bool, error) {
		return v.runCLI("replica", "remove", v.id, old.GetNode()).code == 0, nil
	})
	v.mustRun(nil, "replica", "add", v.id)
}

// writeWithout kills a server, and starts it again after the writer has continued without it.
func (v *syncVolume) writeWithout(s *local.Server) {
	v.t.Helper()
	v.mustSucceed(s.Kill())
	v.awaitWrites()
	v.mustSucceed(v.Revive(v.t.Context(), s))
}

func (c *cluster) restartAll(stop func(*local.Server) error) {
	c.t.Helper()
	var group errgroup.Group
	for _, s := range c.Servers() {
		group.Go(func() error { return stop(s) })
	}
	c.mustSucceed(group.Wait())
	for _, s := range c.Servers() {
		c.mustSucceed(s.Start())
	}
}

// testSuspendedPrimary checks that a primary that resumes after a failover completes none of the
// requests that have arrived meanwhile.
func (v *syncVolume) testSuspendedPrimary() {
	old := v.serverOf(primaryIndex)
	// Each request has its own connection, because the first rejection closes a connection.
	requests := map[uint16]*nbd.Client{nbd.Write: v.dial(), nbd.Flush: v.dial(), nbd.Read: v.dial()}
	v.mustSucceed(old.Signal(syscall.SIGSTOP))
	v.awaitWrites()
	for command, stale := range requests {
		q, payload := nbd.Request{Command: command, Length: blockwriter.BlockSize}, []byte(nil)
		switch command {
		case nbd.Write:
			payload = bytes.Repeat([]byte{0xff}, blockwriter.BlockSize) // The writer rejects this content.
		case nbd.Flush:
			q.Length = 0
		}
		_, err := stale.Conn().Write(append(q.Append(nil), payload...))
		v.mustSucceed(err)
	}
	v.mustSucceed(old.Signal(syscall.SIGCONT))
	for command, stale := range requests {
		v.mustSucceed(stale.Conn().SetReadDeadline(time.Now().Add(syncTimeout)))
		header := make([]byte, nbd.ReplySize)
		if _, err := io.ReadFull(stale.Conn(), header); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			v.t.Errorf("command %d: the old primary did not close the connection: reply %x, error %v", command, header, err)
		}
	}
}

// dial opens another connection to the primary.
func (v *syncVolume) dial() (connection *nbd.Client) {
	v.t.Helper()
	ca, err := v.CA()
	v.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	var attachment cairnv1.Attachment
	v.mustRun(&attachment, "volume", "attach", v.name, "--host", "web1")
	if len(attachment.GetUrls()) == 0 {
		v.t.Fatalf("attachment %s has no URL", attachment.GetId())
	}
	connection, err = nbd.Dial(v.t.Context(), attachment.GetUrls()[0], roots, syncTimeout)
	v.mustSucceed(err)
	v.t.Cleanup(func() { _ = connection.Conn().Close() })
	return connection
}

// TestSyncVolumeWithTwoReplicasAndWitness runs two nodes with pools and a voter without one. A volume
// with min_copies=1 survives the loss of each node. With min_copies=2, writes wait for the mirror.
func TestSyncVolumeWithTwoReplicasAndWitness(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	var witness *local.Server
	for range 3 {
		var err error
		witness, err = c.Prepare()
		c.mustSucceed(err)
	}
	config, err := os.ReadFile(witness.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(witness.File, regexp.MustCompile(`\[\[pool\]\]\n[^[]*`).ReplaceAll(config, nil), 0o600))
	c.mustSucceed(c.Start(t.Context(), 3))
	createVolume := func(name string, minCopies int) *syncVolume {
		c.mustRun(nil, "type", "create", name, "--format", "block", "--spec", "replication_type=sync", "--spec", "failover=auto", "--spec", fmt.Sprint(cairn.SpecMinCopies, "=", minCopies))
		return c.createSyncVolume(name, name, 2)
	}
	v := createVolume("pair", 1)
	v.runStep("kill the witness", func(v *syncVolume) { v.writeWithout(witness) })
	v.runStep("kill the mirror", func(v *syncVolume) { v.writeWithout(v.serverOf(mirrorIndex)) })
	v.runStep("kill the primary", func(v *syncVolume) { v.writeWithout(v.serverOf(primaryIndex)) })

	createVolume("strict", 2).runStep("too few members", func(strict *syncVolume) {
		mirror := strict.serverOf(mirrorIndex)
		strict.mustSucceed(strict.writer.WhilePaused(strict.t.Context(), func(blockwriter.History) error { return mirror.Kill() }))
		before := strict.writer.Changes()
		strict.waitUntil(syncTimeout, "the mirror's node to be down", func(ctx context.Context) (bool, error) {
			node, err := strict.Node(ctx, witness, mirror.Name)
			return node.GetState() == "down", err
		})
		v.forSubtest(strict.t).awaitWrites()
		if n := strict.writer.Changes() - before; n > 0 {
			strict.t.Errorf("%d writes were acknowledged with one member", n)
		}
		strict.mustSucceed(mirror.Start())
	})
	v.expectHealthy()
}
