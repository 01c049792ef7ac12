// Package cow takes snapshots of a sparse file by copying each block before its first overwrite.
//
// The live volume stays a plain file. Each snapshot starts a layer, which receives the old contents
// of the blocks that are overwritten until the next layer starts. A snapshot reads a block from the
// first layer that has it, beginning with its own, and otherwise from the live file.
//
// The package does not know about pools, or which layers belong to snapshots. DESIGN.md states the
// invariants and what a power failure leaves.
package cow

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
)

// Step wraps each change to the disk. It must call do, or return an error.
type Step func(name string, do func() error) error

// Volume is a live file and its layers. A process must have at most one Volume for a file.
//
// The caller must serialize Cut, Retire and the changes in update.go, and run one Prune at a time. All
// other calls may be concurrent.
type Volume struct {
	// HasReflinks makes the volume share blocks instead of copying them. Set it before the first use.
	HasReflinks bool

	dir     string // the directory of the layers
	copyDir string // the directory of the copies of their maps
	live    *os.File
	step    Step
	cache   *Cache
	log     *slog.Logger
	lastSeq uint64 // the highest sequence number that was ever seen or used
	hasDir  bool   // whether dir is known to be durable

	// Tests replace these to simulate a disk's cache, free space, bad sectors and inodes.
	syncData func(*os.File) error
	statFS   func(string, *unix.Statfs_t) error
	readLive func() (drivers.VolumeReader, error)
	identify func(path string) ([]byte, error)

	// copying is held while blocks are copied to the head, and while the head is replaced.
	copying sync.Mutex
	// reading is held shared during each read of a snapshot. Prune acquires it to wait for the
	// reads that may still use what it is about to free.
	reading sync.RWMutex

	mu        sync.RWMutex // guards the fields below; never held during I/O
	layers    []*layer     // oldest first; replaced, never modified; the last one is the head
	waiting   *batch       // the writers that wait for the next copy
	isClosed  bool
	violation error // the broken invariant that has stopped the volume
	// retiredSeq is lastSeq as of the last Retire. Later files may belong to a Cut in progress.
	retiredSeq uint64
	redirected map[string]*layer // by the path of the full copy
}

// Open opens the live file and the layers in dir, which need not exist before the first Cut. It
// changes nothing. With a nil step, reads repair nothing either.
//
// copyDir gets the copies of the maps. It must exist, and any program that changes the layers without
// maintaining the copies must empty it first.
func Open(live, dir, copyDir string, step Step, cache *Cache, log *slog.Logger) (*Volume, error) {
	v := &Volume{dir: dir, copyDir: copyDir, step: step, cache: cache, log: log, syncData: fdatasync, statFS: unix.Statfs, identify: identifyFile}
	v.readLive, v.redirected = v.Live, map[string]*layer{}
	err := v.findLayers()
	if err != nil {
		return nil, err
	}
	if v.live, err = os.OpenFile(live, os.O_RDWR|unix.O_NOFOLLOW, 0); err != nil {
		return nil, err
	}
	return v, nil
}

// findLayers builds the chain from the files.
func (v *Volume) findLayers() error {
	files, err := listLayerFiles(v.dir)
	if err != nil {
		return err
	}
	copies, err := listLayerFilesWithSuffix(v.copyDir, CopySuffix)
	if err != nil {
		return err
	}
	isStored, isCopied := map[layerFile]bool{}, map[layerFile]bool{}
	for _, file := range copies {
		v.lastSeq, isCopied[file] = file.seq, true
	}
	for _, file := range files {
		v.lastSeq, isStored[file] = max(v.lastSeq, file.seq), true
	}
	for _, file := range files {
		// Without a layer whose map is missing, older snapshots would read later data.
		bits, lost := layerFile{file.seq, mapSuffix}, layerFile{file.seq, lostSuffix}
		if file == bits || file.suffix == blocksSuffix && !isStored[bits] && isCopied[bits] {
			l := v.newLayer(file.seq)
			l.hasLost.Store(isStored[lost] || isCopied[lost])
			v.layers = append(v.layers, l)
		}
	}
	return nil
}

// Close waits for a copy in progress. Afterwards no range is prepared, and Prepare and reads fail.
func (v *Volume) Close() error {
	v.copying.Lock()
	defer v.copying.Unlock()
	v.mu.Lock()
	v.isClosed = true
	layers := v.layers
	v.mu.Unlock()
	for _, l := range layers {
		l.freeze()
	}
	return v.live.Close()
}

// chain returns the current layers, oldest first.
func (v *Volume) chain() ([]*layer, error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if v.isClosed {
		return nil, fmt.Errorf("volume %s: %w", v.live.Name(), fs.ErrClosed)
	}
	if v.violation != nil {
		return nil, v.violation
	}
	return v.layers, nil
}

// head returns the layer that receives copies, or nil if there are no layers.
func (v *Volume) head() (*layer, error) {
	layers, err := v.chain()
	if len(layers) == 0 {
		return nil, err
	}
	return layers[len(layers)-1], nil
}

// Len returns the number of layers.
func (v *Volume) Len() int {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return len(v.layers)
}

// Cut starts a layer and returns its sequence number. When Cut succeeds, the layer durably stands
// for the volume's contents during the pause. Cut does no I/O in the pause. pause may be nil if
// there are no writers. After an error, Retire and Prune remove what Cut left.
func (v *Volume) Cut(pause func() (resume func() error, err error)) (seq uint64, err error) {
	v.lastSeq++
	l := v.newLayer(v.lastSeq)
	if err := v.assertNewHead(l); err != nil {
		return 0, err
	}
	if err := v.createLayer(l); err != nil {
		return 0, err
	}
	resume := func() error { return nil }
	if pause != nil {
		if resume, err = pause(); err != nil {
			return 0, err
		}
	}
	v.copying.Lock()
	v.mu.Lock()
	v.layers = append(slices.Clip(v.layers), l)
	v.mu.Unlock()
	v.copying.Unlock()
	if err := resume(); err != nil {
		return 0, err
	}
	// The snapshot shares all its blocks with the live file, where some are only in the page cache.
	return l.seq, v.sync("sync volume", v.live)
}

// sync makes a file's data durable. After a failure Linux keeps the lost pages in its cache, as if
// they had been written, and the next sync succeeds. So sync evicts them: later reads then return
// what the disk has, and nothing comes to depend on data that is about to vanish.
func (v *Volume) sync(name string, f *os.File) error {
	return v.step(name, func() error {
		if err := v.syncData(f); err != nil {
			return errors.Join(err, evict(f))
		}
		return nil
	})
}
