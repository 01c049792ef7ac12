package fault

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// Rot is the name of the fault that silently damages a replica. A good copy remains only if no
	// other fault runs concurrently.
	Rot = "rot"
	// MirrorSumsPrefix and a replica's ID name the checksums of a synchronous volume's replica.
	MirrorSumsPrefix = MirrorMetadataPrefix + "sums-"
	// SpareIndexOffset is where the stamps end in a replica's metadata, and its spare blocks start.
	SpareIndexOffset = 2 << 20

	rotBlockSize = 4096
	// staleAge is the age of the contents that a lost write leaves.
	staleAge = time.Second
	// rotTimeout limits the waits for mirrors, which clients keep removing and adding.
	rotTimeout = 20 * time.Second
)

// rotFile is a file to damage.
type rotFile struct {
	part    string // what the file stores
	path    string
	start   int    // offset of the first block that may be damaged
	end     int    // offset after the last such block; 0 for the end of the file
	count   int    // maximum number of blocks to damage
	earlier []byte // contents from staleAge ago
}

// injectRot damages the target's replica of the synchronous volume, or the primary if the target
// has none. Healing scrubs the volume. Until a scrub succeeds, no other node gets damage.
func injectRot(ctx context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
	replicas, err := w.awaitMirrors(ctx, 1)
	if err != nil {
		return nil, err
	}
	replica := replicas[max(0, slices.IndexFunc(replicas, func(r *cairnv1.Replica) bool { return r.GetNode() == cmp.Or(w.rotten, target.Name) }))]
	target, w.rotten = w.Cluster.Server(replica.GetNode()), replica.GetNode()
	files, err := readRotFiles(target.PoolFiles(), replica.GetId())
	if err != nil {
		return nil, err
	}
	local.Pause(ctx, staleAge)
	// Only a server that starts reads its stamps and checksums again.
	switch random.IntN(4) {
	case 0:
		err = target.Kill()
	case 1:
		err = target.Stop(ctx)
	}
	var parts []string
	for _, file := range files {
		count, damageErr := file.damage(random)
		if err = errors.Join(err, damageErr); count > 0 {
			parts = append(parts, fmt.Sprintf("%d of %s", count, file.part))
		}
	}
	w.Log("%s (%s, restarted: %t): damaged blocks: %s", target.Name, replica.GetState(), !target.Running(), strings.Join(parts, ", "))
	return func(ctx context.Context) error {
		if err := ensureRunning(target); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, rotTimeout)
		defer cancel()
		if err := w.Scrub(ctx); err != nil {
			w.Log("scrub after rot: %v", err) // The run's last scrub decides whether damage remains.
		}
		return nil
	}, errors.Join(err, ensureRunning(target))
}

// Scrub scrubs all replicas of the synchronous volume. It fails if damage remains.
func (w *World) Scrub(ctx context.Context) error {
	if _, err := w.awaitMirrors(ctx, 0); err != nil {
		return err
	}
	if _, err := w.Cluster.Run(ctx, "volume", "scrub", w.Volume); err != nil {
		return err
	}
	w.rotten = ""
	return nil
}

// awaitMirrors waits until at least two replicas of the synchronous volume are in sync, and at most
// maxOutOfSync are not. It returns all replicas, the primary first.
func (w *World) awaitMirrors(ctx context.Context, maxOutOfSync int) (replicas []*cairnv1.Replica, err error) {
	ctx, cancel := context.WithTimeout(ctx, rotTimeout)
	defer cancel()
	err = local.Await(ctx, "mirrors in sync", func(ctx context.Context) (bool, error) {
		resp, err := w.API.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: w.Volume})
		replicas = resp.GetShare().GetReplicas()
		inSync := len(slices.DeleteFunc(slices.Clone(replicas), func(r *cairnv1.Replica) bool {
			return r.GetState() == string(cairn.ReplicaOutOfSync)
		}))
		return inSync >= 2 && len(replicas)-inSync <= maxOutOfSync, err
	})
	return replicas, err
}

// readRotFiles reads the files of a replica in a dir pool.
func readRotFiles(pool, replica string) (files []rotFile, err error) {
	for _, file := range []rotFile{
		{part: "data", path: replica + "/data/disk", count: 32},
		{part: "a layer", path: replica + "/layers/*.blocks", count: 4},
		{part: "checksums", path: MirrorSumsPrefix + replica + "/data/disk", count: 1},
		{part: "a layer of checksums", path: MirrorSumsPrefix + replica + "/layers/*.blocks", count: 1},
		{part: "stamps", path: MirrorMetadataPrefix + replica + "/data/disk", start: rotBlockSize, end: SpareIndexOffset, count: 1},
	} {
		paths, err := fs.Glob(os.DirFS(pool), file.path)
		if err != nil {
			return nil, err
		}
		for _, path := range paths {
			file.path = filepath.Join(pool, path)
			if file.earlier, err = os.ReadFile(file.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			files = append(files, file)
		}
	}
	return files, nil
}

// damage damages blocks that are in use, and returns their number.
func (f rotFile) damage(random *rand.Rand) (count int, err error) {
	data, err := os.ReadFile(f.path)
	var file *os.File
	if err == nil {
		file, err = os.OpenFile(f.path, os.O_WRONLY, 0)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil // A client has deleted the snapshot or removed the replica.
	} else if err != nil {
		return 0, err
	}
	blocks := f.chooseDamage(data, random)
	for at, block := range blocks {
		_, writeErr := file.WriteAt(block, int64(at))
		err = errors.Join(err, writeErr)
	}
	return len(blocks), errors.Join(err, file.Close())
}

// chooseDamage returns wrong contents for some blocks of data, by offset.
func (f rotFile) chooseDamage(data []byte, random *rand.Rand) map[int][]byte {
	blockAt := func(data []byte, at int) []byte { return data[at : at+rotBlockSize] }
	choose := func(offsets []int) int { return offsets[random.IntN(len(offsets))] }
	zeros := make([]byte, rotBlockSize)
	var used, changed []int
	for at := f.start; at+rotBlockSize <= min(cmp.Or(f.end, len(data)), len(data)); at += rotBlockSize {
		if !bytes.Equal(blockAt(data, at), zeros) {
			used = append(used, at)
		}
		if at+rotBlockSize <= len(f.earlier) && !bytes.Equal(blockAt(data, at), blockAt(f.earlier, at)) {
			changed = append(changed, at)
		}
	}
	blocks := map[int][]byte{}
	for range min(f.count, len(used)) {
		at, other := choose(used), blockAt(data, choose(used))
		switch kind := random.IntN(4); {
		case kind == 0:
			blocks[at] = zeros
		case kind == 1 && len(changed) > 0:
			at = choose(changed)
			blocks[at] = blockAt(f.earlier, at)
		case kind == 2 && !bytes.Equal(other, blockAt(data, at)):
			blocks[at] = other
		default:
			// Most of a block of stamps is padding, where a flipped bit would test nothing.
			block := bytes.Clone(blockAt(data, at))
			block[random.IntN(len(bytes.TrimRight(block, "\x00")))] ^= 1 << random.IntN(8)
			blocks[at] = block
		}
	}
	return blocks
}
