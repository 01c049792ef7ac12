package lvm

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func newTestStream(t testing.TB) []byte {
	t.Helper()
	var b bytes.Buffer
	s, err := newStreamWriter(&b, header{Snapshot: "s2", Base: "s1", Size: 1 << 20})
	if err == nil {
		err = errors.Join(s.writeRecord(recordData, 65536, 5, []byte("hello")), s.writeRecord(recordZeros, 0, 65536, nil), s.writeEnd())
	}
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func readAllRecords(stream []byte) error {
	s, err := openStream(bytes.NewReader(stream), "s2", "s1")
	for err == nil {
		_, _, _, err = s.readRecord()
	}
	if errors.Is(err, errEndOfStream) {
		return nil
	}
	return err
}

// A stream must be rejected if it is truncated at any byte, or if any byte is changed.
func TestDamagedStreamIsRejected(t *testing.T) {
	stream := newTestStream(t)
	if err := readAllRecords(stream); err != nil {
		t.Fatal(err)
	}
	for at := range stream {
		if err := readAllRecords(stream[:at]); err == nil {
			t.Errorf("the first %d of %d bytes were accepted as a complete stream", at, len(stream))
		}
		damaged := slices.Clone(stream)
		damaged[at] ^= 1
		if err := readAllRecords(damaged); err == nil {
			t.Errorf("a stream with byte %d changed was accepted", at)
		}
	}
	if _, err := openStream(bytes.NewReader(stream), "s3", "s1"); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("a stream of another snapshot: %v", err)
	}
}

func FuzzStream(f *testing.F) {
	f.Add(newTestStream(f))
	f.Fuzz(func(_ *testing.T, stream []byte) { _ = readAllRecords(stream) })
}

func TestParseThinDeltaOutput(t *testing.T) {
	const report = `<superblock uuid="" time="3" transaction="5" data_block_size="128" nr_data_blocks="0">
  <diff left="2" right="3">
    <left_only begin="0" length="1"/>
    <same begin="1" length="2"/>
    <different begin="3" length="1"/>
    <right_only begin="4" length="2"/>
    <same begin="6" length="12"/>
  </diff>
</superblock>`
	const k = 64 << 10
	for name, c := range map[string]struct {
		report      string
		includeSame bool
		want        []span
		err         bool
	}{
		"changed ranges":    {report, false, []span{{0, k, true}, {3 * k, 6 * k, false}}, false},
		"all mapped ranges": {report, true, []span{{0, k, true}, {k, 18 * k, false}}, false},
		"no report":         {"", false, nil, true},
		"truncated report":  {report[:200], false, nil, true},
		"no number":         {strings.Replace(report, `"3" length`, `"x" length`, 1), false, nil, true},
	} {
		got, err := parseThinDeltaOutput(strings.NewReader(c.report), c.includeSame)
		if !slices.Equal(got, c.want) || (err != nil) != c.err {
			t.Errorf("%s: %v, %v; want %v", name, got, err, c.want)
		}
	}
}
