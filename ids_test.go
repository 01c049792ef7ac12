package cairn

import "testing"

func TestPoolIDSplit(t *testing.T) {
	if node, name := MakePoolID("n1", "fast").Split(); node != "n1" || name != "fast" {
		t.Errorf("Split() = %q, %q", node, name)
	}
	if node, name := PoolID("n1").Split(); node != "n1" || name != "" {
		t.Errorf("Split() = %q, %q", node, name)
	}
}

func TestRefString(t *testing.T) {
	for want, ref := range map[string]Ref{
		"share/backups":   (&Share{ID: "s1", Name: "backups"}).Ref(),
		"replica/r1":      (&Replica{ID: "r1"}).Ref(),
		"snapshot/monday": (&Snapshot{ID: "p1", Name: "monday"}).Ref(),
		"node/n1":         (&Node{ID: "id", Name: "n1"}).Ref(),
		"pool/fast":       (&Pool{ID: "n1/fast", Name: "fast"}).Ref(),
	} {
		if ref.String() != want {
			t.Errorf("String() = %q, want %q", ref, want)
		}
	}
}
