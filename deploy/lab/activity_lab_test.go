//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// expectActivity writes to a file in dir until GetActivity reports writes for the share or volume.
// Only a block device has a latency.
func (s *lan) expectActivity(project, share, dir string, hasLatency bool) {
	s.Helper()
	path := filepath.Join(dir, "activity")
	mustSucceed(s.T, local.Await(s.Context(), "the writes to "+share, func(ctx context.Context) (bool, error) {
		runCommand(s.T, "dd", "if=/dev/urandom", "of="+path, "bs=256K", "count=1", "conv=fsync,notrunc")
		local.Pause(ctx, time.Second) // Leave the CPU to the servers.
		api, err := s.cluster.API()
		if err != nil {
			return false, err
		}
		response, err := api.Cluster().GetActivity(ctx, &cairnv1.GetActivityRequest{Project: project, Share: share})
		if err != nil || len(response.GetBusiest()) != 1 {
			return false, fmt.Errorf("got %v: %w", response, err)
		}
		// The threshold is above what the file system's journal and SQLite write.
		if rates := response.GetBusiest()[0].GetRates(); rates.GetWriteOps() <= 0 || rates.GetWriteBytes() < 32<<10 || (rates.GetLatencySeconds() > 0) != hasLatency {
			return false, fmt.Errorf("got %v", response)
		}
		s.Logf("activity of %s: %v", share, response.GetBusiest()[0])
		return true, nil
	}))
	runCommand(s.T, "rm", path)
}
