package drivertest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestFingerprintOfSparseFileDependsOnlyOnContents(t *testing.T) {
	fingerprint := func(writes map[int64]string) string {
		root := t.TempDir()
		file, err := os.Create(filepath.Join(root, "file"))
		for offset, text := range writes {
			_, writeErr := file.WriteAt([]byte(text), offset)
			err = errors.Join(err, writeErr)
		}
		err = errors.Join(err, file.Truncate(sparseFileSize), file.Close(), Tree{}.setFixedTimes(root))
		sum, readErr := Tree{}.Fingerprint(root)
		if err := errors.Join(err, readErr); err != nil {
			t.Fatal(err)
		}
		return sum
	}
	const at = 1<<20 + 4096
	original := fingerprint(map[int64]string{at: "a"})
	for name, test := range map[string]struct {
		writes  map[int64]string
		isEqual bool
	}{
		"allocated zeros": {map[int64]string{0: "\x00", at - 1: "\x00a"}, true},
		"other data":      {map[int64]string{at: "b"}, false},
		"moved data":      {map[int64]string{at + 1<<20: "a"}, false},
		"lost data":       {nil, false},
		"last byte":       {map[int64]string{at: "a", sparseFileSize - 1: "a"}, false},
	} {
		if isEqual := fingerprint(test.writes) == original; isEqual != test.isEqual {
			t.Errorf("%s: equal fingerprints: %t, want %t", name, isEqual, test.isEqual)
		}
	}
}
