package backup

import (
	"cmp"
	"encoding/json"
	"strconv"
)

// progress reports how many bytes a run of restic has processed. A nil progress reports nothing.
type progress struct {
	report func(done, total int64)
	total  int64 // if restic cannot know it; else 0
}

// flag makes restic print status lines if they are wanted. It overrides an earlier --quiet.
func (p *progress) flag() string { return "--quiet=" + strconv.FormatBool(p == nil) }

func (p *progress) expect(total int64) {
	if p != nil {
		p.total = total
	}
}

func (p *progress) advance(done int64) {
	if p != nil {
		p.report(done, p.total)
	}
}

// parse reads one line of restic's output. A restore prints status lines since restic 0.16.
func (p *progress) parse(line string) {
	var status struct {
		Kind     string `json:"message_type"`
		Total    int64  `json:"total_bytes"`
		Saved    int64  `json:"bytes_done"`
		Restored int64  `json:"bytes_restored"`
	}
	if p != nil && json.Unmarshal([]byte(line), &status) == nil && status.Kind == "status" {
		p.report(status.Saved+status.Restored, cmp.Or(p.total, status.Total))
	}
}
