package scenarios

import (
	"bytes"
	"encoding/binary"
	"testing"
)

func TestOnlyMatchingSparesRepairSnapshots(t *testing.T) {
	for name, c := range map[string]struct {
		damaged, intact map[int][][]byte
		want            string
	}{
		"no spare":               {want: "aXc"},
		"matching spare":         {damaged: map[int][][]byte{1: {{'y'}, {'b'}}}, want: "abc"},
		"wrong contents":         {damaged: map[int][][]byte{1: {{'y'}}}, want: "aXc"},
		"wrong offset":           {damaged: map[int][][]byte{2: {{'b'}}, 9: {{'b'}}}, want: "aXc"},
		"spare of other replica": {intact: map[int][][]byte{1: {{'b'}}}, want: "aXc"},
	} {
		all := map[int]repairedSnapshot{0: {disk: []byte("aXc"), spares: c.damaged}, 1: {disk: []byte("abc"), spares: c.intact}}
		if applySpares(all); string(all[0].disk) != c.want || string(all[1].disk) != "abc" {
			t.Errorf("%s: copies = %s and %s, want %s and abc", name, all[0].disk, all[1].disk, c.want)
		}
	}
}

func TestOnlyALostChecksumExcusesDamage(t *testing.T) {
	const mark = 1 << 31
	newCopy := func(fill byte, sums [2]uint32) repairedSnapshot {
		s := repairedSnapshot{disk: append(make([]byte, spareSize), bytes.Repeat([]byte{fill}, spareSize)...), sums: make([]byte, 2*secondSumsAt)}
		binary.BigEndian.PutUint32(s.sums[firstSumsAt+sumSize:], sums[0])
		binary.BigEndian.PutUint32(s.sums[secondSumsAt+sumSize:], sums[1])
		return s
	}
	for name, test := range map[string]struct {
		sums      [2]uint32 // of the damaged block
		isExcused bool
	}{
		"intact checksum":     {[2]uint32{7, 7}, false},
		"marked as lost":      {[2]uint32{7 | mark, 7}, false},
		"of other contents":   {[2]uint32{8, 8}, false},
		"one copy is damaged": {[2]uint32{7, 0}, true},
		"partly overwritten":  {[2]uint32{noSum | mark, noSum | mark}, true},
	} {
		t.Run(name, func(t *testing.T) {
			all := map[int]repairedSnapshot{0: newCopy('X', test.sums), 1: newCopy('b', [2]uint32{7, 7})}
			count := replaceBlocksWithLostSums(all)
			if (count == 1) != test.isExcused || areEqual(all) != test.isExcused || all[1].disk[spareSize] != 'b' {
				t.Errorf("%d blocks are replaced, and the copies have %c and %c", count, all[0].disk[spareSize], all[1].disk[spareSize])
			}
		})
	}
}
