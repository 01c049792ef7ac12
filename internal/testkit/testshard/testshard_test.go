package testshard

import "testing"

func TestShardsPartitionCases(t *testing.T) {
	for shard, want := range map[string]string{"": "abcde", "1/1": "abcde", "1/3": "ad", "2/3": "be", "3/3": "c"} {
		t.Setenv("CAIRN_SHARD", shard)
		if got := string(Select(t, []byte("abcde"))); got != want {
			t.Errorf("shard %q has %q, want %q", shard, got, want)
		}
	}
}

func TestInvalidShardsAreRejected(t *testing.T) {
	for _, text := range []string{"2", "0/3", "4/3", "1/0", "-1/3", "1/2/3", "all"} {
		if s, err := parse(text); err == nil {
			t.Errorf("%q is read as %v", text, s)
		}
	}
}
