package backup

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// mark is the tag of every backup that Cairn has made.
const mark = "cairn"

// planned is the tag of those that were made by a schedule.
const planned = "planned"

func taskTag(id cairn.TaskID) string { return "task=" + string(id) }

// tags says of what the backup is, as restic takes and shows it: the repository alone has to tell.
func (b *Backup) tags() string {
	tags := []string{
		mark, "share=" + b.Of.Name, "id=" + string(b.Of.ID), "project=" + string(b.Of.Project), "format=" + string(b.Of.Format),
		"protocol=" + string(b.Of.Protocol), "type=" + b.Of.Type, "size=" + strconv.FormatInt(b.Of.Size, 10),
	}
	if b.Planned {
		tags = append(tags, planned)
	}
	if b.Task != "" {
		tags = append(tags, taskTag(b.Task))
	}
	if b.top != "" {
		tags = append(tags, "top="+b.top)
	}
	if b.Space > 0 {
		tags = append(tags, "space="+strconv.FormatInt(b.Space, 10))
	}
	if b.links != "" {
		tags = append(tags, "links="+b.links)
	}
	return strings.Join(tags, ",")
}

// read is the reverse. Tags of others are left alone.
func (b *Backup) read(tags []string) (err error) {
	for _, tag := range tags {
		switch key, value, _ := strings.Cut(tag, "="); key {
		case planned:
			b.Planned = true
		case "share":
			b.Of.Name = value
		case "task":
			b.Task = cairn.TaskID(value)
		case "id":
			b.Of.ID = cairn.ShareID(value)
		case "project":
			b.Of.Project = cairn.ProjectID(value)
		case "format":
			b.Of.Format = cairn.Format(value)
		case "protocol":
			b.Of.Protocol = cairn.Protocol(value)
		case "type":
			b.Of.Type = value
		case "size":
			if b.Of.Size, err = strconv.ParseInt(value, 10, 64); err != nil {
				return fmt.Errorf("tag %s: %w", tag, cairn.ErrCorrupt)
			}
		case "space":
			if b.Space, err = strconv.ParseInt(value, 10, 64); err != nil {
				return fmt.Errorf("tag %s: %w", tag, cairn.ErrCorrupt)
			}
		case "links":
			b.links = value
		case "top":
			b.top = value
		}
	}
	return nil
}
