package scenarios

import "testing"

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
		all := map[int]repairedSnapshot{0: {[]byte("aXc"), c.damaged}, 1: {[]byte("abc"), c.intact}}
		if applySpares(all); string(all[0].disk) != c.want || string(all[1].disk) != "abc" {
			t.Errorf("%s: copies = %s and %s, want %s and abc", name, all[0].disk, all[1].disk, c.want)
		}
	}
}
