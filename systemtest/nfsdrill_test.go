package systemtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// testFailoverDrill runs a failover drill. During the drill, the standby's Ganesha exports a clone
// to its own node.
func (s *nfsFailoverFixture) testFailoverDrill() {
	s.t.Helper()
	s.writeRecords(3)
	s.awaitNoReplicationLag()
	var d cairnv1.DrillShareResponse
	s.waitUntil(time.Minute, "a drill over NFS", func(context.Context) (bool, error) {
		o := s.runCLI("drill", "docs", "-o", "json")
		// Retry, because Ganesha may have read the subvolume list before the clone existed.
		if o.code != 0 {
			return false, errors.New(o.stderr)
		}
		return true, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(o.stdout), &d)
	})
	if !d.GetIdentical() || d.GetFiles() < int64(len(s.records)) || d.GetRtoMs() < d.GetExportMs() || d.GetExportMs() < d.GetCloneMs() || d.GetRpoMs() < 0 {
		s.t.Errorf("drill: %v", &d)
	}
	_, standby := s.activeAndStandby()
	if left := s.listFailoverDrillClones(standby); len(left) > 0 {
		s.t.Errorf("drill clones left on %s: %v", standby.Name, left)
	}
	served, err := os.ReadFile(filepath.Join(standby.DataDir(), "ganesha", "ganesha.conf"))
	if err != nil || strings.Contains(string(served), "drill-") {
		s.t.Errorf("%s still serves a clone: %v\n%s", standby.Name, err, served)
	}
	s.t.Logf("drill over NFS: clone %d ms, export %d ms, RTO %d ms, RPO %d ms", d.GetCloneMs(), d.GetExportMs(), d.GetRtoMs(), d.GetRpoMs())
}
