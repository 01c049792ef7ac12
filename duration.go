package cairn

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// ParseDuration is like [time.ParseDuration], but also accepts whole days, such as "30d".
func ParseDuration(text string) (time.Duration, error) {
	if count, isDays := strings.CutSuffix(text, "d"); isDays {
		if days, err := strconv.ParseUint(count, 10, 16); err == nil { // 16 bits cannot overflow.
			return time.Duration(days) * 24 * time.Hour, nil
		}
	} else if length, err := time.ParseDuration(text); err == nil {
		return length, nil
	}
	return 0, fmt.Errorf("duration %.40q: want one such as 90s, 12h or 2d: %w", text, ErrInvalid)
}
