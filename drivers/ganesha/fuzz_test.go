package ganesha

import (
	"bytes"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// FuzzLogLineSplitting checks that Ganesha's log yields the same lines however it is split into
// writes.
func FuzzLogLineSplitting(f *testing.F) {
	f.Add([]byte("01/01/2026 00:00:00 : epoch 1 : n1 : ganesha.nfsd-1[main] init :NFS STARTUP :EVENT :Export 7 pseudo (/a)\nrest"), 5)
	f.Fuzz(func(t *testing.T, data []byte, piece int) {
		if piece < 1 || len(data) > 64<<10 {
			return
		}
		read := func(pieces [][]byte) (all []string) {
			l := &tool.Lines{Each: func(text string) {
				if parsed, ok := parseLogLine(text); ok {
					_ = parsed.isSevere()
					matchExportID(listedPattern, parsed.text)
				}
				all = append(all, text)
			}}
			for _, p := range pieces {
				_, _ = l.Write(p)
			}
			return all
		}
		var chunks [][]byte
		for rest := data; len(rest) > 0; rest = rest[min(piece, len(rest)):] {
			chunks = append(chunks, rest[:min(piece, len(rest))])
		}
		whole, pieces := read([][]byte{data}), read(chunks)
		if len(whole) != bytes.Count(data, []byte("\n")) || len(pieces) != len(whole) {
			t.Fatalf("%d lines from one write, %d from split writes", len(whole), len(pieces))
		}
		for i := range whole {
			if whole[i] != pieces[i] {
				t.Errorf("line %d is %q from one write, %q from split writes", i, whole[i], pieces[i])
			}
		}
	})
}
