package support

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn/internal/redact"
)

// allowedFields lists the fields of each API message that a bundle may contain. It excludes
// user-entered text, attachments and access rules.
var allowedFields = map[protoreflect.FullName]string{
	"cairn.v1.GetClusterStatusResponse": "id name answered_by leader term applied_index digest diverged members",
	"cairn.v1.Member":                   "node address role state clock_offset_ms last_index",
	"cairn.v1.Node":                     "id name address http_address zone state draining raft_role replicas command_version joined_at lost",
	"cairn.v1.Pool": "name node driver capabilities protocols total free provisioned provisionable reserved_percent over_subscription_percent " +
		"frozen fault replicas notes repaired_bytes",
	"cairn.v1.Share": "id project name format protocol type size status manila_status fault task source_snapshot replicas created_at service_address " +
		"source_share group protected move deleted_at restorable_until usage network server min_copies scrub read_only incomplete",
	"cairn.v1.Scrub":   "ended_at result repaired_bytes different_bytes task checksums",
	"cairn.v1.Replica": "id node pool state epoch settled fault lag_ms mirror",
	"cairn.v1.Mirror":  "state latency_us compared total remaining_ms queued",
	"cairn.v1.Task":    "id share kind state size snapshot fault started_at ended_at replica step received total reason",
	"cairn.v1.Usage":   "bytes at exclusive",
	"cairn.v1.Fault":   "code message at",
	"cairn.v1.Event":   "seq index at kind project resource id message",
}

// repositoryError matches the cause in a message about a backup repository.
var repositoryError = regexp.MustCompile(`(?s)\b(repository[ /][\w.-]+(?: is damaged)?: ).*`)

// RedactText removes the cause from a message about a backup repository. The cause may have the
// location or the password file, and restic and ssh quote a location in too many forms to search for.
func RedactText(message string) string {
	return repositoryError.ReplaceAllString(message, "${1}(not shown here; see: cairn events)")
}

// RedactedJSONLines encodes messages as JSON lines, with only the allowed fields that are set.
func RedactedJSONLines[M proto.Message](messages []M) ([]byte, error) {
	var out bytes.Buffer
	for _, message := range messages {
		listed, _ := redact.Message(message)
		clearDisallowedFields(listed.ProtoReflect())
		encoded, err := protojson.Marshal(listed)
		if err == nil {
			err = json.Compact(&out, encoded) // protojson inserts random whitespace.
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", message.ProtoReflect().Descriptor().Name(), err)
		}
		out.WriteByte('\n')
	}
	return out.Bytes(), nil
}

func clearDisallowedFields(m protoreflect.Message) {
	listed := strings.Fields(allowedFields[m.Descriptor().FullName()])
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.IsMap() || !slices.Contains(listed, string(field.Name())):
			// Drop all map fields too, because they contain user-entered text.
			m.Clear(field)
		case field.Kind() == protoreflect.StringKind && field.IsList():
			for i := range value.List().Len() {
				value.List().Set(i, protoreflect.ValueOfString(RedactText(value.List().Get(i).String())))
			}
		case field.Kind() == protoreflect.StringKind:
			m.Set(field, protoreflect.ValueOfString(RedactText(value.String())))
		case field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				clearDisallowedFields(value.List().Get(i).Message())
			}
		default:
			clearDisallowedFields(value.Message())
		}
		return true
	})
}
