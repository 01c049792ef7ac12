package scenarios

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/traffic"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
)

// SynchronousNFS is the name in Config.Protocols that adds an NFS share of the type mirrored-share.
const SynchronousNFS = "nfs-sync"

func checkMirroredShareSupport() error {
	for _, program := range []string{"nft", "ganesha.nfsd"} {
		if _, err := tool.Find(program); err != nil {
			return err
		}
	}
	return volumefs.CheckMachine()
}

func (r *run) mirroredShare() *traffic.Share {
	all := r.traffic.Shares()
	return all[slices.IndexFunc(all, func(s *traffic.Share) bool { return s.IsOnVolume })]
}

// inspectMirroredShare lets the clients read once more, and then reads the file of each replica.
func (r *run) inspectMirroredShare(ctx context.Context, f *model.Final) (err error) {
	if !r.hasMirroredShare {
		return nil
	}
	r.traffic.VerifyMounts(ctx)
	// XFS also writes without clients, so a difference counts only if it lasts.
	for began := r.traffic.Now(); ; {
		if f.ShareMirrors, err = r.readMirrors(ctx, r.mirroredShare()); err != nil {
			return err
		}
		differs := slices.ContainsFunc(f.ShareMirrors, func(m model.Mirror) bool { return m.Sum != f.ShareMirrors[0].Sum })
		if !differs || r.traffic.Now()-began > r.Limits.Settle {
			return nil
		}
	}
}

// checkMirroredShare returns the verdicts on the share, and adds its events to the notes.
func (r *run) checkMirroredShare() []validate.Verdict {
	if !r.hasMirroredShare {
		return nil
	}
	name := r.mirroredShare().Name
	if streams := r.result.Final.Streams; len(streams) > 0 {
		for _, event := range streams[0].Events {
			if strings.Contains(event.Message, name) {
				r.result.Notes = append(r.result.Notes, fmt.Sprintf("%s: %s: %s", event.At.Round(time.Millisecond), event.Kind, event.Message))
			}
		}
	}
	r.result.History.Mounts = r.traffic.History().Mounts // It now includes the final reads.
	r.recordAnomaly("%s: the longest pause of a mounted client was %.1fs", name, r.result.History.Mounts.Longest.Seconds())
	return validate.MirroredShare(r.result.History, r.result.Final)
}
