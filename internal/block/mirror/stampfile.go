package mirror

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// In format 2, each stamp is stored twice, and scrambled with the number of its region. A damaged or
// misplaced one then has an impossible term. After a lost write, the other copy is higher.

const (
	copyDistance = 1 << 20
	// maxChecksummedSize is the largest volume whose stamps fit twice.
	maxChecksummedSize = 512 << 40
	// termSlack is how far a valid stamp may be ahead of a header whose writes the disk has lost.
	termSlack = 1024
)

// stampLayout is how a file stores stamps.
type stampLayout int

const (
	plainStamps     stampLayout = iota // format 1
	migratingStamps                    // format 1 and the second copy, which is valid with either header
	protectedStamps                    // format 2
)

func (h *header) stampLayout() stampLayout {
	if h.Format >= checksumFormat {
		return protectedStamps
	}
	return plainStamps
}

// scramble uses the finalizer of MurmurHash3, which is a permutation. It leaves 0 unchanged, so a
// new file has valid stamps.
func scramble(stamp Era, region int) Era {
	if stamp == 0 {
		return 0
	}
	return mix(stamp^regionKey(region), 0xff51afd7ed558ccd, 0xc4ceb9fe1a85ec53)
}

func unscramble(stored Era, region int) Era {
	if stored == 0 {
		return 0
	}
	return mix(stored, 0x9cb4b2f8129337db, 0x4f74430c22a54005) ^ regionKey(region)
}

func regionKey(region int) Era { return Era(region+1)*0x9e3779b97f4a7c15 | 1<<63 }

func mix(x, first, second Era) Era {
	x = (x ^ x>>33) * first
	x = (x ^ x>>33) * second
	return x ^ x>>33
}

var errStampsLost = fmt.Errorf("both copies of a stamp are damaged: %w", cairn.ErrCorrupt)

// readStamps returns the stamps of a number of regions, and whether one copy of any is damaged.
func readStamps(file File, h *header, count int) (stamps []Era, isDamaged bool, err error) {
	data := make([]byte, count*stampSize)
	if _, err := file.ReadAt(data, stampsOffset); err != nil {
		return nil, false, fmt.Errorf("read stamps: %w", err)
	}
	if stamps = parseStamps(data); h.stampLayout() == plainStamps {
		return stamps, false, nil
	}
	if _, err := file.ReadAt(data, stampsOffset+copyDistance); err != nil {
		return nil, false, fmt.Errorf("read stamps: %w", err)
	}
	for region, second := range parseStamps(data) {
		valid := slices.DeleteFunc([]Era{unscramble(stamps[region], region), unscramble(second, region)}, func(e Era) bool { return e.term() > h.Term+termSlack })
		if len(valid) == 0 {
			return nil, true, errStampsLost
		}
		stamps[region], isDamaged = slices.Max(valid), isDamaged || len(valid) == 1
	}
	return stamps, isDamaged, nil
}

// store writes the stamps of adjacent regions. It does not sync them.
func (l stampLayout) store(file File, first int, stamps []Era) error {
	scrambled := make([]Era, len(stamps))
	for i, stamp := range stamps {
		scrambled[i] = scramble(stamp, first+i)
	}
	copies := [...][][]Era{plainStamps: {stamps}, migratingStamps: {stamps, scrambled}, protectedStamps: {scrambled, scrambled}}
	for i, stored := range copies[l] {
		if _, err := file.WriteAt(appendStamps(nil, stored), int64(stampsOffset+i*copyDistance+first*stampSize)); err != nil {
			return fmt.Errorf("write stamps: %w", err)
		}
	}
	return nil
}

// rewrite durably stores all stamps, in a layout unless the file has a later one.
func (t *stampTable) rewrite(layout stampLayout) error {
	defer t.writing.lock()()
	t.layout = max(t.layout, layout)
	if err := t.layout.store(t.file, 0, t.durable); err != nil {
		return err
	}
	if err := t.file.Sync(); err != nil {
		return fmt.Errorf("sync stamps: %w", err)
	}
	return nil
}

// migrate changes the stamps to format 2. It calls setFormat to change the header.
func (t *stampTable) migrate(setFormat func() error) error {
	if err := t.rewrite(migratingStamps); err != nil {
		return err
	}
	if err := setFormat(); err != nil {
		return err
	}
	return t.rewrite(protectedStamps)
}

func checkChecksummedSize(size int64) error {
	if size > maxChecksummedSize {
		return fmt.Errorf("a volume with checksums has at most %s: %w", cairn.FormatSize(maxChecksummedSize), cairn.ErrNotSupported)
	}
	return nil
}
