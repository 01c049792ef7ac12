package mirror

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

// memoryFile is a File of a fixed size.
type memoryFile struct{ data []byte }

func (f *memoryFile) Sync() error { return nil }

func (f *memoryFile) WriteAt(p []byte, offset int64) (int, error) {
	return copy(f.data[offset:offset+int64(len(p))], p), nil
}

func (f *memoryFile) ReadAt(p []byte, offset int64) (int, error) {
	return bytes.NewReader(f.data).ReadAt(p, offset)
}

func compareGolden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(path); err != nil || got != string(want) {
		t.Errorf("%s differs, so other releases cannot read this format (%v):\n%s", path, err, got)
	}
}

func TestMetadataFormat(t *testing.T) {
	file := &memoryFile{make([]byte, MetadataSize)}
	written := header{Format: headerFormat, Term: 7, Settled: firstEra(6) + 2, Joined: 6<<32 + 1, Boot: "boot-id", IsUntracked: true}
	stamps, err := openStampTable(file, defaultRegionSize, 1<<40, &written)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(
		writeHeader(file, written),
		stamps.stamp(firstEra(6)+3, drivers.Range{Start: 4<<20 - 1, End: 4<<20 + 1}),
		stamps.stamp(5, drivers.Range{Start: 1<<40 - 1, End: 1 << 40}),
	); err != nil {
		t.Fatal(err)
	}
	if read, ok, err := readHeader(file); read != written || !ok || err != nil {
		t.Errorf("readHeader() = %+v, %t, %v, want %+v", read, ok, err, written)
	}
	var text strings.Builder
	for offset := 0; offset < MetadataSize; offset += 16 {
		if row := file.data[offset:][:16]; len(bytes.Trim(row, "\x00")) > 0 {
			fmt.Fprintf(&text, "%08x%s", offset, hex.Dump(row)[8:])
		}
	}
	compareGolden(t, "metadata.golden", text.String())
}

func TestChecksumHeaderFormat(t *testing.T) {
	const term = 999_999
	era, file := firstEra(term)+2, &memoryFile{make([]byte, MetadataSize)}
	// All fields must fit together.
	written := header{
		Format: checksumFormat, Term: term, Settled: era, Joined: uint64(era), Admitted: uint64(era), Summed: era - 1, Checkpoint: 1 << 32,
		Boot: strings.Repeat("b", 36), Volume: cairn.ShareID(strings.Repeat("v", 36)), File: strings.Repeat("f", 42), Cache: 1 << 63, Size: 1 << 50,
		IsUntracked: true, IsAltered: true, IsPartial: true, IsRescanned: true, IsSummed: true, Stamped: 1 << 17,
	}
	if err := writeHeader(file, written); err != nil {
		t.Fatal(err)
	}
	if read, ok, err := readHeader(file); read != written || !ok || err != nil {
		t.Errorf("readHeader() = %+v, %t, %v, want %+v", read, ok, err, written)
	}
	compareGolden(t, "header2.golden", hex.Dump(file.data[:headerSize]))
}

func TestNewerMetadataIsRejected(t *testing.T) {
	sector := fmt.Appendf(nil, `....%-508s`, `{"format":4}`)
	binary.BigEndian.PutUint32(sector, crc32.ChecksumIEEE(sector[crc32.Size:]))
	if _, err := Open(Config{Metadata: &memoryFile{sector}, Boot: "boot-id"}); !errors.Is(err, cairn.ErrUpgrade) {
		t.Errorf("Open() = %v, want ErrUpgrade", err)
	}
}

func TestReservedBootIDsAreRejected(t *testing.T) {
	for _, boot := range []string{"", cleanStop} {
		if _, err := Open(Config{Boot: boot}); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("Open(%q) = %v, want ErrInvalid", boot, err)
		}
	}
}

func mustMarshal(t *testing.T, value any) []byte {
	t.Helper()
	text, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestWireFormat(t *testing.T) {
	r, era := drivers.Range{Start: 0x1000, End: 0x1004}, firstEra(3)+1
	state := replicaState{Condition: warm, Joined: 9, Settled: 8, Size: 8192, Doubts: []drivers.Range{r}, Snapshots: []cairn.SnapshotID{"s1"}}
	whole, sum := checksum.WholeBlocks(r), checksum.Of([]byte("data"))
	var blocks []checksum.Block
	for _, state := range []checksum.State{checksum.Unreadable, checksum.Damaged, checksum.Unknown, checksum.Plausible, checksum.Verified} {
		blocks = append(blocks, checksum.Block{State: state, Actual: sum, Expected: checksum.None})
	}
	hash := hashBlock([]byte("data"))
	var text strings.Builder
	for _, c := range []struct {
		name string
		message
	}{
		{"hello", message{kind: kindHello, payload: mustMarshal(t, hello{Replica: "r1", Term: 3})}},
		{"write", message{kind: kindWrite, flags: flagMore, seq: 5, watermark: 4, era: era, Range: r, payload: []byte("data")}},
		{"zero", message{kind: kindZero, flags: flagPunch, seq: 6, era: era, Range: r}},
		{"flush", message{kind: kindFlush, seq: 7}},
		{"join", message{kind: kindJoin, era: era}},
		{"settle", message{kind: kindSettle, era: era}},
		{"grow", message{kind: kindGrow, Range: drivers.Range{End: 1 << 40}}},
		{"snapshot", message{kind: kindSnapshot, payload: []byte("s1")}},
		{"stamps", message{kind: kindStamps, payload: appendStamps(nil, []Era{era, 1})}},
		{"hash", message{kind: kindHash, payload: block.EncodeRanges(nil, []drivers.Range{r})}},
		{"read", message{kind: kindRead, Range: r}},
		{"sync", message{kind: kindSync}},
		{"applied", message{kind: kindApplied, seq: 6}},
		{"flushed", message{kind: kindFlushed, seq: 7}},
		{"reply to hello", message{kind: kindReply, payload: mustMarshal(t, state)}},
		{"reply to hash", message{kind: kindReply, payload: hash[:]}},
		{"failure", message{kind: kindFailure, payload: []byte("why")}},
		{"check", message{kind: kindCheck, era: 1, Range: whole, payload: []byte("s1")}},
		{"answer to check", message{kind: kindAnswer, era: 1, payload: encodeBlocks(blocks)}},
		{"find", message{kind: kindFind, era: 2, Range: whole, payload: append(checksum.AppendSums(nil, sum), "s1"...)}},
		{"uncertain", message{kind: kindUncertain, era: 3}},
		{"hole", message{kind: kindHole, era: 4, Range: whole}},
		{"repair", message{kind: kindRepair, Range: r, payload: []byte("data")}},
		{"confirm", message{kind: kindConfirm, Range: whole, payload: checksum.AppendSums(nil, sum)}},
		{"lost", message{kind: kindLost, era: era, Range: whole, payload: checksum.AppendSums(nil, sum|checksum.Lost)}},
	} {
		encoded := c.appendTo(nil)
		fmt.Fprintf(&text, "%s\n%s\n", c.name, hex.Dump(encoded))
		got, _, err := readMessage(bytes.NewReader(encoded), nil)
		if len(got.payload) == 0 {
			got.payload = nil
		}
		if err != nil || !reflect.DeepEqual(got, c.message) {
			t.Errorf("%s: readMessage() = %+v, %v", c.name, got, err)
		}
	}
	compareGolden(t, "wire.golden", strings.TrimSuffix(text.String(), "\n"))
}

func TestRegionsTileAnyVolume(t *testing.T) {
	const g, largest = geometry(defaultRegionSize), 1 << 60
	count := g.regionAt(largest-1) + 1
	if size := count * stampSize; stampsOffset+size > spareIndexOffset || size > maxPayload {
		t.Errorf("the stamps of 1 EiB need %d bytes", size)
	}
	if stampsOffset+g.regionCount(maxChecksummedSize)*stampSize > min(copyDistance, spareIndexOffset-copyDistance) {
		t.Error("the two copies of the stamps do not fit")
	}
	if g.regionStart(0) != 0 || g.regionStart(count) != largest {
		t.Errorf("the regions reach from %d to %d", g.regionStart(0), g.regionStart(count))
	}
	for region := range count {
		start, end := g.regionStart(region), g.regionStart(region+1)
		if g.regionAt(start) != region || g.regionAt(end-1) != region || end-start > max(defaultRegionSize, start/regionsPerTier) {
			t.Fatalf("region %d reaches from %d to %d, which are in %d and %d", region, start, end, g.regionAt(start), g.regionAt(end-1))
		}
	}
}

func TestBatchesCoverRangesInBoundedParts(t *testing.T) {
	const size = 5<<20 + 512
	ranges := normalize([]drivers.Range{{Start: 3 << 20, End: 9 << 20}, {Start: 1, End: 2}, {Start: 4000, End: 5000}, {Start: 20000, End: 2 << 20}}, size)
	if want := []drivers.Range{{End: 8192}, {Start: 16384, End: 2 << 20}, {Start: 3 << 20, End: size}}; !slices.Equal(ranges, want) {
		t.Fatalf("normalize() = %v, want %v", ranges, want)
	}
	var all []drivers.Range
	for batch := range batches(ranges, maxCompareSize) {
		var total int64
		for _, r := range batch {
			total += r.Len()
		}
		if all = append(all, batch...); total > maxCompareSize {
			t.Errorf("batch %v has %d bytes", batch, total)
		}
	}
	if got := normalize(all, size); !slices.Equal(got, ranges) {
		t.Errorf("the batches cover %v, want %v", got, ranges)
	}
}
