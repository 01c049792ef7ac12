package cairn

import "testing"

func TestSentinelsAreCompleteAndUnique(t *testing.T) {
	texts := make(map[string]bool)
	for _, err := range Sentinels() {
		if texts[err.Error()] {
			t.Errorf("two sentinels have the text %q", err)
		}
		texts[err.Error()] = true
	}
	if len(texts) != 19 {
		t.Errorf("Sentinels() has %d errors, want 19", len(texts))
	}
}
