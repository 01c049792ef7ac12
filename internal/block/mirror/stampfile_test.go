package mirror

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/drivers"
)

// recordingFile retains its contents after each write.
type recordingFile struct {
	memoryFile
	images [][]byte
}

func (f *recordingFile) WriteAt(p []byte, offset int64) (int, error) {
	defer func() { f.images = append(f.images, slices.Clone(f.data)) }()
	return f.memoryFile.WriteAt(p, offset)
}

// migrateStamps returns a file that has had stamps in format 1, and has format 2 now.
func migrateStamps(t *testing.T) (*recordingFile, *stampTable) {
	t.Helper()
	file, h := &recordingFile{memoryFile: memoryFile{make([]byte, spareIndexOffset)}}, header{Term: 7}
	table, err := openStampTable(file, defaultRegionSize, 4<<30, &h)
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(writeHeader(file, h), table.stamp(firstEra(6)+3, drivers.Range{End: 8 << 20}), table.stamp(firstEra(7), drivers.Range{Start: 3 << 30, End: 4 << 30}))
	file.images, h.Format = nil, checksumFormat
	if err := errors.Join(err, table.migrate(func() error { return writeHeader(file, h) })); err != nil {
		t.Fatal(err)
	}
	return file, table
}

func expectStamps(t *testing.T, image []byte, want []Era, wantErr error) {
	t.Helper()
	h, _, headerErr := readHeader(&memoryFile{image})
	if got, _, err := readStamps(&memoryFile{image}, &h, len(want)); headerErr != nil || !errors.Is(err, wantErr) || err == nil && !slices.Equal(got, want) {
		t.Errorf("the stamps have changed, or the error is %v instead of %v", errors.Join(headerErr, err), wantErr)
	}
}

func TestStampsSurviveInterruptedMigration(t *testing.T) {
	file, table := migrateStamps(t)
	for _, image := range file.images {
		expectStamps(t, image, table.all(), nil)
	}
	if got, want := parseStamps(file.data[stampsOffset+copyDistance:][:2*stampSize])[1], Era(0x8998e81c4465bd5f); got != want {
		t.Errorf("the stored stamp is %#x, but format 2 has %#x", got, want)
	}
}

// cachingFile reads from a page cache that may differ from the disk.
type cachingFile struct {
	recordingFile
	cache memoryFile
}

func (f *cachingFile) ReadAt(p []byte, offset int64) (int, error) { return f.cache.ReadAt(p, offset) }

func TestStampsSurviveMigrationWithUnsyncedHeader(t *testing.T) {
	migrated, table := migrateStamps(t)
	const headerWrite = 2 // It follows both copies of the stamps.
	file := &cachingFile{cache: memoryFile{migrated.images[headerWrite]}}
	file.data = migrated.images[headerWrite-1]
	if _, err := openStampTable(file, defaultRegionSize, 4<<30, &header{Format: checksumFormat, Term: 7}); err != nil {
		t.Fatal(err)
	}
	for _, image := range file.images {
		expectStamps(t, image, table.all(), nil)
	}
}

func TestDamagedStamps(t *testing.T) {
	for name, damage := range map[string]func(stamps, earlier []byte){
		"a flipped high bit": func(stamps, _ []byte) { stamps[0] ^= 0x80 },
		"a flipped low bit":  func(stamps, _ []byte) { stamps[7] ^= 1 },
		"a bit in a zero":    func(stamps, _ []byte) { stamps[100] ^= 1 },
		"zeros":              func(stamps, _ []byte) { clear(stamps[:pageSize]) },
		"a misplaced write":  func(stamps, _ []byte) { copy(stamps[:pageSize], stamps[pageSize:]) },
		"a lost write":       func(stamps, earlier []byte) { copy(stamps[:pageSize], earlier) },
	} {
		t.Run(name, func(t *testing.T) {
			file, table := migrateStamps(t)
			earlier := slices.Clone(file.data)
			if err := table.stamp(firstEra(7)+1, drivers.Range{End: 1}); err != nil {
				t.Fatal(err)
			}
			for _, at := range []int{stampsOffset, stampsOffset + copyDistance} {
				image := slices.Clone(file.data)
				damage(image[at:], earlier[at:])
				expectStamps(t, image, table.all(), nil)
			}
		})
	}
	t.Run("both copies", func(t *testing.T) {
		file, table := migrateStamps(t)
		file.data[stampsOffset]++
		file.data[stampsOffset+copyDistance]++
		expectStamps(t, file.data, table.all(), errStampsLost)
	})
}

type syncCounter struct {
	memoryFile
	syncs int
}

func (f *syncCounter) Sync() error { f.syncs++; return nil }

func TestOnlyManyScatteredWritesStampAhead(t *testing.T) {
	const size, regions = 60 << 30, 60 << 30 / defaultRegionSize
	for name, test := range map[string]struct{ writes, maxSyncs int }{"few": {200, 201}, "all over": {regions, regions / 15}} {
		file := &syncCounter{memoryFile: memoryFile{make([]byte, spareIndexOffset)}}
		table, err := openStampTable(file, defaultRegionSize, size, &header{})
		for i := 0; i < test.writes && err == nil; i++ {
			at := int64(i*7919%regions) * defaultRegionSize
			err = table.stamp(firstEra(1), drivers.Range{Start: at, End: at + 1})
		}
		if err != nil {
			t.Fatal(err)
		}
		if stamped := slices.DeleteFunc(table.all(), func(e Era) bool { return e == 0 }); len(stamped) != test.writes || file.syncs > test.maxSyncs {
			t.Errorf("%s: %d regions are stamped with %d syncs", name, len(stamped), file.syncs)
		}
	}
}
