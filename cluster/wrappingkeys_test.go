package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
)

// newVolumeKey returns a new key, and its secret.
func newVolumeKey(t *testing.T, c *clustertest.Cluster) (key cairn.VolumeKey, secret []byte) {
	t.Helper()
	c.WaitFor("a new key", func() bool {
		leader := c.Leader()
		var err error
		if key, err = leader.NewVolumeKey(t.Context()); err == nil {
			secret, err = leader.OpenVolumeKey(t.Context(), key)
		}
		return err == nil
	})
	return key, secret
}

func TestNodesThatMissedTheWrappingKeyFetchIt(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	down := (c.Index(c.Leader()) + 1) % 3
	c.Kill(down)
	key, secret := newVolumeKey(t, c)
	c.Restart(down)
	c.Grow(4)
	for _, s := range c.Nodes {
		c.WaitFor("the key on "+s.Name, func() bool { return s.Identity().Keyring().Has(key.WrappedBy) })
		stored, err := cluster.LoadIdentity(s.DataDir)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := stored.Keyring().Unwrap(key); !bytes.Equal(got, secret) || len(got) != cairn.VolumeKeyBytes {
			t.Errorf("the disk of %s opens the key as %x, %v; want %x", s.Name, got, err, secret)
		}
	}
}

func TestWitnessGetsNoWrappingKey(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 2)
	witness := c.AddWitness("w1")
	c.Settle()
	key, _ := newVolumeKey(t, c)
	c.WaitFor("the state on the witness", func() bool { return witness.View().WrappingKey() == key.WrappedBy })
	if got, err := witness.OpenVolumeKey(t.Context(), key); err == nil || len(witness.Identity().Keyring()) > 0 {
		t.Errorf("the witness opens the key as %x, %v", got, err)
	}
}

func TestRotationDestroysTheOldKeyOnAllNodes(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	deleted, _ := newVolumeKey(t, c) // It is in no row, like the key of a deleted volume.
	down := (c.Index(c.Leader()) + 1) % 3
	c.Kill(down)
	ctx, cancel := context.WithTimeout(t.Context(), 3*c.Timing.Call)
	defer cancel()
	leader := c.Leader()
	if err := leader.RotateWrappingKey(ctx, clustertest.Meta()); err == nil || !strings.Contains(err.Error(), "node "+c.Nodes[down].Name) {
		t.Errorf("RotateWrappingKey() with a node down = %v", err)
	}
	if got := leader.View().WrappingKey(); got != deleted.WrappedBy {
		t.Errorf("the failed rotation has changed the key to %s", got)
	}
	c.Restart(down)
	c.Settle()
	c.WaitFor("the rotation", func() bool { return c.Leader().RotateWrappingKey(t.Context(), clustertest.Meta()) == nil })
	for _, s := range c.Nodes {
		stored, err := cluster.LoadIdentity(s.DataDir)
		if err != nil {
			t.Fatal(err)
		}
		if ring := stored.Keyring(); ring.Has(deleted.WrappedBy) || !ring.Has(s.View().WrappingKey()) {
			t.Errorf("the disk of %s has the old key, or lacks the new one", s.Name)
		}
		if _, err := s.OpenVolumeKey(t.Context(), deleted); !errors.Is(err, cairn.ErrUnavailable) {
			t.Errorf("%s opens a key that the destroyed one has wrapped: %v", s.Name, err)
		}
	}
}

func TestRotationFailsIfOneNodeCannotStoreTheKey(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	key, _ := newVolumeKey(t, c)
	leader := c.Leader()
	faulty := c.Nodes[(c.Index(leader)+1)%3]
	c.WaitFor("the key on "+faulty.Name, func() bool { return faulty.Identity().Keyring().Has(key.WrappedBy) })
	if err := os.MkdirAll(filepath.Join(faulty.DataDir, "identity", "wrapping.json.tmp", "obstacle"), 0o700); err != nil {
		t.Fatal(err)
	}
	err := leader.RotateWrappingKey(t.Context(), clustertest.Meta())
	if err == nil || !strings.Contains(err.Error(), "node "+faulty.Name) || leader.View().WrappingKey() != key.WrappedBy {
		t.Errorf("RotateWrappingKey() = %v, and the key is %s; want an error, and still %s", err, leader.View().WrappingKey(), key.WrappedBy)
	}
}
