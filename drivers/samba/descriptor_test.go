package samba

import (
	"bytes"
	"encoding/hex"
	"strings"
	"testing"
)

func TestListsOfEveryVersionAreConverted(t *testing.T) {
	// Samba 4.17's ndr_pack has encoded O:SYG:SYD:(A;;FA;;;WD).
	const rest = "010100000000000512000000010100000000000512000000" + "04001c0001000000" + "00001400ff011f00010100000000000100000000"
	zeros := func(n int) string { return strings.Repeat("00", n) }
	for name, text := range map[string]string{
		"version 2": "020002000000020004000200" + zeros(16) + "01000480300000003c0000000000000048000000",
		"version 3": "030003000000020004000200" + zeros(68) + "010004806400000070000000000000007c000000",
		"version 4": "040004000000020004000200" + zeros(66) + hex.EncodeToString([]byte("posix_acl1")) + zeros(76) + "01000480b8000000c400000000000000d0000000",
	} {
		t.Run(name, func(t *testing.T) {
			stored, err := hex.DecodeString(text + rest)
			if err != nil {
				t.Fatal(err)
			}
			want := strings.NewReplacer("01000480", "01000484", "00001400ff", "00101400ff").Replace(text + rest)
			if got := hex.EncodeToString(adaptToOpenFolder(stored, flagInherited)); got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
			for size := range stored {
				if got := adaptToOpenFolder(stored[:size], flagInherited); !bytes.Equal(got, stored[:size]) {
					t.Errorf("a list that is truncated to %d bytes has changed", size)
				}
			}
		})
	}
}
