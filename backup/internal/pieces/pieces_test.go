package pieces

import (
	"archive/tar"
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestExtractChecksManifest(t *testing.T) {
	m := &Manifest{Size: 8 * Size, Offsets: []int64{0, 2 * Size}}
	for name, c := range map[string]struct {
		offsets []int64
		length  int64
		want    error
	}{
		"complete":            {m.Offsets, Size, nil},
		"the first is absent": {m.Offsets[1:], Size, cairn.ErrCorrupt},
		"the last is absent":  {m.Offsets[:1], Size, cairn.ErrCorrupt},
		"another offset":      {[]int64{0, Size}, Size, cairn.ErrCorrupt},
		"one too many":        {[]int64{0, 2 * Size, 3 * Size}, Size, cairn.ErrCorrupt},
		"shortened":           {m.Offsets, Size - 1, cairn.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			var archive bytes.Buffer
			files := tar.NewWriter(&archive)
			for _, offset := range c.offsets {
				headerErr := files.WriteHeader(&tar.Header{Name: entryAt(0, offset).Path(), Size: c.length})
				if _, err := files.Write(make([]byte, c.length)); err != nil || headerErr != nil {
					t.Fatal(headerErr, err)
				}
			}
			if err := m.Extract(Entry{level: topLevel}, &archive, func([]byte, int64) error { return nil }); !errors.Is(err, c.want) {
				t.Errorf("Extract() = %v, want %v", err, c.want)
			}
		})
	}
}

func TestSplit(t *testing.T) {
	m := &Manifest{Size: 1 << 40, Offsets: []int64{0, Size, 1 << 30, 17 << 30, 300 << 30}}
	for name, c := range map[string]struct {
		maxPieces int64
		want      []Entry
	}{
		"all fit":          {5, []Entry{{topLevel, 0}}},
		"one too many":     {4, []Entry{{3, 0}, {3, 256 << 30}}},
		"the lowest level": {1, []Entry{{1, 0}, {1, 1 << 30}, {2, 16 << 30}, {3, 256 << 30}}},
	} {
		if got := m.Split(c.maxPieces * Size); !slices.Equal(got, c.want) {
			t.Errorf("%s: Split() = %v, want %v", name, got, c.want)
		}
	}
}

func TestParseManifest(t *testing.T) {
	const head = `{"format":1,"size":8388608,"version":2,`
	for name, c := range map[string]struct {
		text string
		want error
	}{
		"valid":           {head + `"offsets":[0,4194304],"versions":[1,2]}`, nil},
		"truncated":       {head, cairn.ErrCorrupt},
		"a later format":  {`{"format":2}`, cairn.ErrNotSupported},
		"no versions":     {head + `"offsets":[0]}`, cairn.ErrCorrupt},
		"a later version": {head + `"offsets":[0],"versions":[3]}`, cairn.ErrCorrupt},
		"unsorted":        {head + `"offsets":[4194304,0],"versions":[1,1]}`, cairn.ErrCorrupt},
		"unaligned":       {head + `"offsets":[512],"versions":[1]}`, cairn.ErrCorrupt},
		"beyond the end":  {head + `"offsets":[8388608],"versions":[1]}`, cairn.ErrCorrupt},
	} {
		if _, err := ParseManifest([]byte(c.text)); !errors.Is(err, c.want) {
			t.Errorf("%s: ParseManifest() = %v, want %v", name, err, c.want)
		}
	}
}
