package fault

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// MirrorMetadataPrefix and a replica's ID name the metadata of a synchronous volume's replica.
const MirrorMetadataPrefix = "mirror-"

// MirrorLogPrefix and a replica's ID name its write log.
const MirrorLogPrefix = MirrorMetadataPrefix + "log-"

// cutPower kills a server and discards its unsynced writes.
func cutPower(_ context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	if err := target.Kill(); err != nil {
		return nil, err
	}
	return func(context.Context) error { return ensureRunning(target) }, w.dropPageCache(target, random)
}

// cutPowerSilently is like cutPower, but no other machine learns that its connections have ended.
func cutPowerSilently(ctx context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	reconnect, err := w.Network.Silence(ctx, target.Name, target.Host)
	if err == nil {
		_, err = cutPower(ctx, w, target, random)
	}
	return func(ctx context.Context) error { return errors.Join(reconnect(ctx), ensureRunning(target)) }, err
}

// dropPageCache discards the unsynced writes of a stopped server's Raft log and synchronous volumes.
func (w *World) dropPageCache(s *local.Server, random *rand.Rand) error {
	torn := random.IntN(2) == 0
	files, err := w.Disks.logs[s.Name].DropUnsynced(torn)
	if w.Disks.hasMirrors {
		inPool, poolErr := w.Disks.pools[s.Name].DropUnsynced(torn)
		files, err = files+inPool, errors.Join(err, poolErr, s.ChangeBootID())
	}
	w.Log("%s: %d files lost unsynced data, torn: %t", s.Name, files, torn)
	return err
}

// cutAllPower kills all servers at once, and restarts them one by one. In half of the cases, one
// machine keeps its page cache, and so may have the only complete replica.
func cutAllPower(ctx context.Context, w *World, _ *local.Server, random *rand.Rand) (Heal, error) {
	servers := w.Cluster.Servers()
	random.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	spared := random.IntN(2 * len(servers))
	var errs []error
	for _, s := range servers {
		if s.Running() {
			errs = append(errs, s.Signal(syscall.SIGSTOP)) // No server may react to the end of another.
		}
	}
	for i, s := range servers {
		if errs = append(errs, s.Kill()); i != spared {
			errs = append(errs, w.dropPageCache(s, random))
		}
	}
	for _, s := range servers {
		local.Pause(ctx, time.Duration(random.Int64N(int64(2*time.Second))))
		errs = append(errs, ensureRunning(s))
	}
	return func(context.Context) error { return ensureAllRunning(servers) }, errors.Join(errs...)
}

// IsMirrorFile reports whether a path in a pool belongs to a synchronous volume's replica, log or
// metadata, and is synced by itself. The driver makes the files that it prepares in other
// directories durable with syncfs, which a FUSE disk does not see.
func IsMirrorFile(pool, path string) bool {
	object, inside, _ := strings.Cut(path, "/")
	if dir, _, _ := strings.Cut(inside, "/"); dir == "work" || dir == "snapshots" {
		return false
	}
	object = strings.TrimPrefix(object, MirrorLogPrefix)
	_, err := os.Stat(filepath.Join(pool, MirrorMetadataPrefix+strings.TrimPrefix(object, MirrorMetadataPrefix)))
	return err == nil
}
