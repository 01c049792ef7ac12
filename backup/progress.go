package backup

import (
	"cmp"
	"encoding/json"
	"strconv"
)

// progress reports how many bytes a run of restic has processed. A nil progress reports nothing.
type progress struct {
	report func(done, total int64)
	total  int64 // total bytes to process; set only if restic cannot determine the total itself
}

// quietFlag returns the flag that enables restic's status lines if p is not nil. It overrides an
// earlier --quiet.
func (p *progress) quietFlag() string { return "--quiet=" + strconv.FormatBool(p == nil) }

func (p *progress) setTotal(total int64) {
	if p != nil {
		p.total = total
	}
}

func (p *progress) reportBytesDone(done int64) {
	if p != nil {
		p.report(done, p.total)
	}
}

// parseStatusLine reports the progress in one line of restic's output. Restores print status lines
// since restic 0.16.
func (p *progress) parseStatusLine(line string) {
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

// setWait reports what the task waits for, or "".
func (r *Repository) setWait(what string) {
	if r.reportWait != nil && *r.reportWait != nil {
		(*r.reportWait)(what)
	}
}
