package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	member "github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// TestFailpointsOfKeyRotation kills a node at each step of a rotation of the wrapping key. The nodes
// must finish or abandon it by themselves, and each of them must be able to serve the data.
func TestFailpointsOfKeyRotation(t *testing.T) {
	kills := os.Getenv(failpointKills)
	if kills == "" {
		t.Skip("needs a failpoint binary: make failpoints")
	}
	p := loadFailpoints(t)
	c := newClusterWithConfig(t, local.Config{Executable: failpointBinary})
	s := &rotationScenario{cluster: c, points: p, image: bytes.Repeat([]byte("data"), 1<<18), file: filepath.Join(t.TempDir(), "db.raw")}
	c.mustSucceed(c.Start(t.Context(), 3))
	c.mustSucceed(os.WriteFile(s.file, s.image, 0o600))
	c.mustRun(nil, "type", "create", "secret", "--format", "block", "--spec", "replication_type=sync", "--spec", "encrypted=true", "--spec", "default_replicas=3")
	c.mustRun(nil, "volume", "import", "db", s.file, "--type", "secret")
	s.verifyRecovery() // A process records each failpoint only once, so they must be new.
	reached := slices.DeleteFunc(p.findReachedFailpoints(t, s), func(name string) bool { return !isRotationStep(name) })
	for _, name := range p.all {
		if isRotationStep(name) && !slices.Contains(reached, name) {
			t.Errorf("failpoint %s was not reached", name)
		}
	}
	for _, name := range p.selectFailpoints(t, rand.New(rand.NewPCG(testseed.Get(t), 0)), kills, reached) {
		p.testKillAtFailpoint(t, s, name)
	}
}

func isRotationStep(name string) bool { return strings.Contains(name, ".rotation-") }

// rotationScenario rotates the wrapping key of a cluster with one encrypted volume.
type rotationScenario struct {
	*cluster
	points *failpointSet
	image  []byte
	file   string
}

func (s *rotationScenario) runWorkload(ctx context.Context) error {
	_, err := s.Run(ctx, "cluster", "rotate-key")
	return err
}

func (s *rotationScenario) verifyRecovery() {
	s.t.Helper()
	s.points.restartDeadServers(s.cluster)
	for _, server := range s.Servers() {
		s.waitUntil(convergenceTimeout, "only the current key on "+server.Name, func(ctx context.Context) (bool, error) {
			err := checkKeysOfNode(ctx, server)
			return err == nil, err
		})
	}
	// A running primary has the volume's key in its memory.
	for _, server := range s.Servers() {
		s.mustSucceed(server.Kill())
	}
	s.points.restartDeadServers(s.cluster)
	s.waitUntil(convergenceTimeout, "the export of the volume", func(ctx context.Context) (bool, error) {
		if err := os.RemoveAll(s.file); err != nil {
			return false, err
		}
		_, err := s.Run(ctx, "volume", "export", "db", s.file)
		return err == nil, err
	})
	if got, err := os.ReadFile(s.file); !bytes.Equal(got, s.image) {
		s.t.Errorf("volume db has %.20q, %v", got, err)
	}
}

// checkKeysOfNode fails unless the node opens the volume's key with the current wrapping key, and has
// no older one.
func checkKeysOfNode(ctx context.Context, server *local.Server) error {
	data, err := member.FetchBackup(ctx, server.DataDir(), server.Address())
	if err != nil {
		return err
	}
	saved, err := member.ReadBackup(bytes.NewReader(data))
	if err != nil {
		return err
	}
	current := saved.View().WrappingKey()
	keys := slices.Collect(saved.View().VolumeKeysWrappedBy(current))
	// An abandoned rotation leaves its key, which is newer, until a later one has succeeded.
	if len(keys) != 1 || !strings.HasPrefix(current, fmt.Sprint(saved.Keyring[0].Generation, "-")) {
		return fmt.Errorf("key %s wraps %d keys, and the oldest is %s", current, len(keys), saved.Keyring[0].ID())
	}
	_, err = saved.Keyring.Unwrap(*keys[0])
	return err
}
