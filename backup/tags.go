package backup

import (
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// ownerTag marks every backup that Cairn created.
const ownerTag = "cairn"

// scheduledTag marks the backups that a schedule created.
const scheduledTag = "planned"

// piecesTag marks the backups of volumes that have a file for each piece.
const piecesTag = "pieces"

// emptyTag marks the backups of shares and volumes that had no data.
const emptyTag = "empty"

// The tag with the share's ID has another key if the backup lacks files. So such a backup displaces
// no complete one in "restic forget --tag", and a schedule of an earlier release ignores it.
const completeKey, incompleteKey = "id", "incomplete"

func taskTag(id cairn.TaskID) string { return "task=" + string(id) }

// encodeTags returns the backup's metadata as a comma-separated list of restic tags. The repository
// must describe its backups without the cluster.
func (b *Backup) encodeTags() string {
	idKey := completeKey
	if b.Omitted != "" {
		idKey = incompleteKey
	}
	tags := []string{
		ownerTag, "share=" + b.Of.Name, idKey + "=" + string(b.Of.ID), "project=" + string(b.Of.Project), "format=" + string(b.Of.Format),
		"protocol=" + string(b.Of.Protocol), "type=" + b.Of.Type, "size=" + strconv.FormatInt(b.Of.Size, 10),
	}
	if b.Of.SectorSize != 0 {
		tags = append(tags, "sector="+strconv.FormatInt(b.Of.SectorSize, 10))
	}
	if b.Of.IsEncrypted() {
		tags = append(tags, "key="+string(b.Of.Key))
	}
	options := cairn.WithSMBOptions(nil, b.Of.Metadata) // Valid values have no commas.
	for _, key := range slices.Sorted(maps.Keys(options)) {
		tags = append(tags, key+"="+options[key])
	}
	if b.Planned {
		tags = append(tags, scheduledTag)
	}
	if b.startedAt != 0 {
		tags = append(tags, "started="+strconv.FormatInt(b.startedAt, 10))
	}
	if b.hasPieces {
		tags = append(tags, piecesTag)
	}
	if b.IsEmpty {
		tags = append(tags, emptyTag)
	}
	if b.Task != "" {
		tags = append(tags, taskTag(b.Task))
	}
	if b.rootMetadata != "" {
		tags = append(tags, "top="+b.rootMetadata)
	}
	if b.Space > 0 {
		tags = append(tags, "space="+strconv.FormatInt(b.Space, 10))
	}
	if b.links != "" {
		tags = append(tags, "links="+b.links)
	}
	if b.attributes != "" {
		tags = append(tags, "attributes="+b.attributes)
	}
	if b.Omitted != "" {
		tags = append(tags, "omitted="+base64.RawURLEncoding.EncodeToString([]byte(b.Omitted+"\x00"+b.unreadable)))
	}
	return strings.Join(tags, ",")
}

// decodeTags is the inverse of encodeTags. It ignores unknown tags.
func (b *Backup) decodeTags(tags []string) (err error) {
	for _, tag := range tags {
		switch key, value, _ := strings.Cut(tag, "="); key {
		case scheduledTag:
			b.Planned = true
		case piecesTag:
			b.hasPieces = true
		case emptyTag:
			b.IsEmpty = true
		case "share":
			b.Of.Name = value
		case "task":
			b.Task = cairn.TaskID(value)
		case completeKey, incompleteKey:
			b.Of.ID = cairn.ShareID(value)
		case "project":
			b.Of.Project = cairn.ProjectID(value)
		case "format":
			b.Of.Format = cairn.Format(value)
		case "protocol":
			b.Of.Protocol = cairn.Protocol(value)
		case "type":
			b.Of.Type = value
		case "key":
			b.Of.Key = cairn.VolumeKeyID(value)
		case "size":
			if b.Of.Size, err = strconv.ParseInt(value, 10, 64); err != nil {
				return fmt.Errorf("tag %s: %w", tag, cairn.ErrCorrupt)
			}
		case "sector":
			if b.Of.SectorSize, err = strconv.ParseInt(value, 10, 64); err != nil {
				return fmt.Errorf("tag %s: %w", tag, cairn.ErrCorrupt)
			}
		case "space":
			if b.Space, err = strconv.ParseInt(value, 10, 64); err != nil {
				return fmt.Errorf("tag %s: %w", tag, cairn.ErrCorrupt)
			}
		case "started":
			if b.startedAt, err = strconv.ParseInt(value, 10, 64); err != nil {
				return fmt.Errorf("tag %s: %w", tag, cairn.ErrCorrupt)
			}
		case "omitted":
			text, err := base64.RawURLEncoding.DecodeString(value)
			if err != nil {
				return fmt.Errorf("tag %s: %w", key, cairn.ErrCorrupt)
			}
			b.Omitted, b.unreadable, _ = strings.Cut(string(text), "\x00")
			b.Omitted = strings.ToValidUTF8(b.Omitted, "?")
		case "links":
			b.links = value
		case "attributes":
			b.attributes = value
		case "top":
			b.rootMetadata = value
		default:
			b.Of.Metadata = cairn.WithSMBOptions(b.Of.Metadata, map[string]string{key: value})
		}
	}
	return nil
}
