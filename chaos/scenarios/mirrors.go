package scenarios

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/chaos/fault"
	"github.com/cairn-storage/cairn/chaos/model"
	"github.com/cairn-storage/cairn/chaos/traffic"
	"github.com/cairn-storage/cairn/chaos/validate"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/internal/testkit/loggedimage"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The names in Config.Protocols that add a synchronous volume. A run has at most one.
const (
	SynchronousNBD  = "nbd-sync"
	SynchronousNVMe = "nvme-sync"
)

func (r *run) hasSynchronousVolume() bool {
	return slices.Contains(r.Protocols, SynchronousNBD) || r.usesNVMe()
}

func (r *run) usesNVMe() bool { return slices.Contains(r.Protocols, SynchronousNVMe) }

func (r *run) hasRot() bool {
	return slices.ContainsFunc(r.result.Plan, func(s Step) bool { return s.Fault.Name == fault.Rot })
}

// inspectSynchronousVolume reads the volume once more, and then the file of each replica.
func (r *run) inspectSynchronousVolume(ctx context.Context, healed time.Duration, f *model.Final) error {
	volume := r.traffic.SynchronousVolume()
	if volume == nil {
		return nil
	}
	if err := r.retryUntilConvergenceTimeout(ctx, "all sectors of volume "+volume.Name, r.traffic.ReadAllSectors); err != nil {
		f.Transient = append(f.Transient, model.Transient{Resource: "volume/" + volume.Name, State: "not readable: " + err.Error(), For: r.traffic.Now() - healed})
	}
	if r.world.Cluster == nil {
		return nil
	}
	if r.hasRot() {
		scrub := func(ctx context.Context) error { return r.scrubAfterRot(ctx, volume) }
		if err := r.retryUntilConvergenceTimeout(ctx, "a scrub of volume "+volume.Name, scrub); err != nil {
			f.Transient = append(f.Transient, model.Transient{Resource: "volume/" + volume.Name, State: "not repaired: " + err.Error(), For: r.traffic.Now() - healed})
		}
	}
	var err error
	f.Mirrors, err = r.readMirrors(ctx, volume)
	return err
}

// sharesWithMirrors returns the synchronous volume and the mirrored share, if they exist.
func (r *run) sharesWithMirrors() []*traffic.Share {
	return slices.DeleteFunc(slices.Clone(r.traffic.Shares()), func(s *traffic.Share) bool { return !s.IsSynchronous && !s.IsOnVolume })
}

// readMirrors returns the state of each replica, and the checksum of its data.
func (r *run) readMirrors(ctx context.Context, volume *traffic.Share) (mirrors []model.Mirror, _ error) {
	// On a slow machine, a mirror can lag and be ejected even now, so wait for its return.
	var replicas []*cairnv1.Replica
	err := r.retryUntilConvergenceTimeout(ctx, "the mirrors of "+volume.Name, func(ctx context.Context) error {
		resp, err := r.world.API.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: volume.ID})
		replicas = resp.GetShare().GetReplicas()
		if slices.ContainsFunc(replicas, func(r *cairnv1.Replica) bool { return r.GetState() == "out_of_sync" }) {
			return errors.New("a replica is out of sync")
		}
		return err
	})
	if len(replicas) == 0 {
		return nil, err
	}
	for _, replica := range replicas {
		mirror := model.Mirror{Node: replica.GetNode(), State: replica.GetState()}
		if mirror.State != "out_of_sync" {
			pool := r.world.Cluster.Server(mirror.Node).PoolFiles()
			data := image.Path(filepath.Join(pool, replica.GetId(), "data"))
			log := image.Path(filepath.Join(pool, fault.MirrorLogPrefix+replica.GetId(), "data"))
			if mirror.Sum, err = loggedimage.Read(data, log, sparseChecksum); err != nil {
				return nil, fmt.Errorf("replica on %s: %w", mirror.Node, err)
			}
		}
		mirrors = append(mirrors, mirror)
	}
	return mirrors, nil
}

// sparseChecksum skips the blocks of zeros, which are most of a mirrored share.
func sparseChecksum(r io.Reader) (string, error) {
	const blockSize = 64 << 10
	hash, block, zeros := sha256.New(), make([]byte, blockSize), make([]byte, blockSize)
	for {
		n, err := io.ReadFull(r, block)
		if errors.Is(err, io.EOF) {
			return hex.EncodeToString(hash.Sum(nil)[:8]), nil
		} else if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return "", err
		}
		if bytes.Equal(block[:n], zeros) {
			hash.Write([]byte{0})
		} else {
			hash.Write([]byte{1})
			hash.Write(block[:n])
		}
	}
}

// checkSynchronousVolume returns the verdicts on the volume, and adds its events to the notes.
func (r *run) checkSynchronousVolume() []validate.Verdict {
	volume := r.traffic.SynchronousVolume()
	if volume == nil {
		return nil
	}
	history := r.traffic.History().Volume // It now includes the final reads.
	if streams := r.result.Final.Streams; len(streams) > 0 {
		for _, event := range streams[0].Events {
			if event.Kind == "volume.writes_lost" && event.Resource == "volume/"+volume.Name {
				history.Losses = append(history.Losses, event.At)
			}
			if strings.Contains(event.Message, volume.Name) {
				r.result.Notes = append(r.result.Notes, fmt.Sprintf("%s: %s: %s", event.At.Round(time.Millisecond), event.Kind, event.Message))
			}
		}
	}
	r.result.History.Volume = history
	return validate.SynchronousVolume(r.result.History, r.result.Final)
}
