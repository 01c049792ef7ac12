package tree_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tree"
)

func TestSameDataComparesSparseFiles(t *testing.T) {
	const size = 64 << 20
	write := func(name string, size int64, at map[int64]string) *os.File {
		f, err := os.Create(filepath.Join(t.TempDir(), name))
		must(t, err)
		t.Cleanup(func() { must(t, f.Close()) })
		must(t, f.Truncate(size))
		for offset, text := range at {
			_, err := f.WriteAt([]byte(text), offset)
			must(t, err)
		}
		return f
	}
	tests := []struct {
		name string
		size int64
		a, b map[int64]string
		same bool
	}{
		{"nothing", 0, nil, nil, true},
		{"small", 9, map[int64]string{0: "some text"}, map[int64]string{0: "some text"}, true},
		{"small and different", 9, map[int64]string{0: "some text"}, map[int64]string{0: "some test"}, false},
		{"only holes", size, nil, nil, true},
		{"zeros and a hole", size, map[int64]string{32 << 20: string(make([]byte, 1<<20))}, nil, true},
		{"same data after a hole", size, map[int64]string{size - 5: "there"}, map[int64]string{size - 5: "there"}, true},
		{"different data after a hole", size, map[int64]string{size - 5: "there"}, map[int64]string{size - 5: "these"}, false},
		{"data and a hole", size, map[int64]string{40 << 20: "here"}, map[int64]string{0: "\x00"}, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			a, b := write("a", tt.size, tt.a), write("b", tt.size, tt.b)
			for _, pair := range [][2]*os.File{{a, b}, {b, a}} {
				if same, err := tree.SameData(t.Context(), pair[0], pair[1], tt.size); err != nil || same != tt.same {
					t.Errorf("SameData: %t, %v; want %t", same, err, tt.same)
				}
			}
		})
	}
}
