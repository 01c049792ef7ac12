package fsm

import (
	"bufio"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

// TestFirstReleaseLogsReplayToSameState replays logs of the first release and compares the state
// after each entry with the state that the release had. A difference means that a rule has changed
// without a command version (see View.hasVersion). Nodes of two versions would then diverge, and an
// old log would produce another state.
//
// That release wrote the file while running its own tests: data-driven scripts, random commands,
// failovers and the API. Each history starts with its number of entries. Each entry has its index,
// length and bytes, and the first two bytes of the digest.
func TestFirstReleaseLogsReplayToSameState(t *testing.T) {
	replayHistories(t, "histories.gz", 200)
}

// TestVersion8LogsReplayToSameState does the same for the logs that release 0.3.0 wrote in
// TestStories and TestRandomCommandsKeepInvariants. Each of its commands succeeds at least once.
func TestVersion8LogsReplayToSameState(t *testing.T) {
	replayHistories(t, "histories-v8.gz", 129)
}

// TestVersion9LogsReplayToSameState does the same for release 0.4.0.
func TestVersion9LogsReplayToSameState(t *testing.T) {
	replayHistories(t, "histories-v9.gz", 157)
}

// TestVersion10LogsReplayToSameState does the same for release 0.5.0.
func TestVersion10LogsReplayToSameState(t *testing.T) {
	replayHistories(t, "histories-v10.gz", 156)
}

func replayHistories(t *testing.T, name string, minHistories int) {
	t.Helper()
	file, err := os.Open(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	unpacked, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	in, histories := bufio.NewReader(unpacked), 0
	for ; ; histories++ {
		entries, err := binary.ReadUvarint(in)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		replayHistory(t, histories, in, entries)
	}
	if histories < minHistories {
		t.Errorf("%d histories", histories)
	}
}

// replayHistory reads all entries of one history, and applies them up to the first one that
// produces a different state.
func replayHistory(t *testing.T, history int, in *bufio.Reader, entries uint64) {
	t.Helper()
	m, same := New(), true
	for range entries {
		index, err := binary.ReadUvarint(in)
		if err != nil {
			t.Fatal(err)
		}
		length, err := binary.ReadUvarint(in)
		if err != nil {
			t.Fatal(err)
		}
		data := make([]byte, length+2)
		if _, err := io.ReadFull(in, data); err != nil {
			t.Fatal(err)
		}
		if !same {
			continue
		}
		entry, want := data[:length], binary.BigEndian.Uint16(data[length:])
		result := m.Apply(index, entry)
		if got := uint16(m.View().Digest() >> 48); got != want {
			same = false
			_, c, err := Decode(entry)
			t.Errorf("history %d, entry %d: state differs from the release's after %T %+v (%v): result %+v", history, index, c, c, err, result)
		}
	}
}
