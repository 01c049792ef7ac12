package resource

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Message reports a fault or a failed task of a share or volume. Messages are derived, not stored:
// one exists as long as its fault or task does.
type Message struct {
	ID    string
	Share *pb.Share // may be unplaced
	Task  *pb.Task  // nil if the fault belongs to no task
	Fault *pb.Fault
	// RequestID is known only for unplaced shares.
	RequestID            string
	CreatedAt, ExpiresAt rest.Time

	isPurge bool // derived from the event of a share that no longer exists
}

const (
	// messageRetention equals the retention of ended tasks.
	messageRetention = 24 * time.Hour
	// maxShareMessages limits the messages of a share, and so the annotations that hide them.
	maxShareMessages = 16
	hiddenPrefix     = "openstack/hidden-message/"
	// rejectionKey holds the time and the cause of the newest request that ReportRejection
	// recorded.
	rejectionKey = "openstack/rejection"
	// noticeKey is like rejectionKey, for a text that members may read.
	noticeKey                   = "openstack/notice"
	faultNotice cairn.FaultCode = "notice"
)

func newMessage(s *pb.Share, task *pb.Task, fault *pb.Fault) Message {
	m := Message{Share: s, Task: task, Fault: fault, RequestID: s.GetAnnotations()[requestIDKey], ID: DerivedID("message", task.GetId())}
	if task == nil {
		m.ID = DerivedID("message", s.GetId(), fault.GetCode(), fault.GetAt())
	}
	if at, err := time.Parse(time.RFC3339Nano, cmp.Or(fault.GetAt(), task.GetEndedAt(), task.GetStartedAt(), s.GetCreatedAt())); err == nil {
		m.CreatedAt, m.ExpiresAt = rest.NewTime(at), rest.NewTime(at.Add(messageRetention))
	}
	return m
}

type taskFault struct {
	kind cairn.TaskKind
	code cairn.FaultCode
}

const copyInterrupted = "the copy was interrupted: a node has stopped, or the request's token has expired or was revoked"

// memberTexts has the faults that members read in other words than the default for their code. ""
// means the fault's own text.
var memberTexts = map[taskFault]string{
	{cairn.TaskAllow, cairn.FaultUnsupport}:     "",
	{cairn.TaskSetAccess, cairn.FaultUnsupport}: "",
	{cairn.TaskNotify, cairn.FaultUnsupport}:    "",
	{cairn.TaskNotify, cairn.FaultUnknown}:      "",
	{cairn.TaskImport, cairn.FaultTimeout}:      copyInterrupted,
	{cairn.TaskExport, cairn.FaultTimeout}:      copyInterrupted,
}

// Text returns what the caller may read. Most faults name pools, paths or free space, so only
// administrators get their text.
func (m Message) Text(r *rest.Request) string {
	text, code, kind := m.Fault.GetMessage(), cairn.FaultCode(m.Fault.GetCode()), cairn.TaskKind(m.Task.GetKind())
	if m.Share.DisplayName != nil && m.Share.GetName() != "" {
		text = strings.ReplaceAll(text, m.Share.GetName(), m.Share.GetId()) // Clients do not know the name.
	}
	memberText, hasMemberText := memberTexts[taskFault{kind, code}]
	switch aboutImage, isAboutImage := strings.CutPrefix(text, "its client reported: "); {
	case isAboutImage:
		return aboutImage
	case r.Caller.Admin || code == faultNotice:
		return text
	case hasMemberText:
		return cmp.Or(memberText, text)
	case IsUnplaced(m.Share):
		return cmp.Or(m.Share.GetAnnotations()[publicReasonKey], rest.NoPoolFits)
	}
	return cmp.Or(map[cairn.FaultCode]string{
		cairn.FaultDataLoss:  "the operation would lose data",
		cairn.FaultNoSpace:   "the storage lacks space",
		cairn.FaultNoRevert:  "the storage lacks space for the revert, and the data is unchanged",
		cairn.FaultInUse:     "the resource is still in use",
		cairn.FaultExport:    "the data exists, but clients cannot reach it",
		cairn.FaultNodeDown:  "the storage is unavailable",
		cairn.FaultPool:      "the storage is unavailable",
		cairn.FaultUnsupport: "the storage does not support the operation",
	}[code], "the storage has reported an error") + "; an administrator can see the details"
}

// shareMessages returns the newest messages of a share, including hidden ones.
func shareMessages(s *pb.Share, tasks []*pb.Task) (messages []Message) {
	fault := s.GetFault()
	for _, task := range tasks {
		messages = append(messages, newMessage(s, task, task.GetFault()))
		if task.GetState() == string(cairn.TaskRunning) && task.GetFault().GetMessage() == fault.GetMessage() {
			fault = nil
		}
	}
	if fault != nil {
		messages = append(messages, newMessage(s, nil, fault))
	}
	for key, code := range map[string]cairn.FaultCode{rejectionKey: cairn.FaultUnsupport, noticeKey: faultNotice} {
		if at, text, ok := strings.Cut(s.GetAnnotations()[key], " "); ok {
			messages = append(messages, newMessage(s, nil, &pb.Fault{Code: string(code), Message: text, At: at}))
		}
	}
	slices.SortStableFunc(messages, func(a, b Message) int { return cmp.Compare(b.CreatedAt, a.CreatedAt) })
	return messages[:min(len(messages), maxShareMessages)]
}

// ReportRejection turns the error of a request into a message of the share. It is for requests that
// OpenStack's clients expect to be accepted and to fail later.
func ReportRejection(r *rest.Request, s *pb.Share, cause error) error {
	return storeMessage(r, s, rejectionKey, cause.Error())
}

// ReportNotice stores a message of the share that every member of its project can read.
func ReportNotice(r *rest.Request, s *pb.Share, text string) error {
	return storeMessage(r, s, noticeKey, text)
}

func storeMessage(r *rest.Request, s *pb.Share, key, text string) error {
	const maxBytes = 1000 // below the limit of an annotation
	text = time.Now().UTC().Format(time.RFC3339Nano) + " " + text
	return AnnotateShare(r, s, map[string]string{key: strings.ToValidUTF8(text[:min(len(text), maxBytes)], "")})
}

func allMessages(r *rest.Request, format cairn.Format, project string) (messages []Message, _ error) {
	shares, err := ListSharesAndUnplaced(r, &pb.ListSharesRequest{Project: project, Format: string(format)})
	if err != nil {
		return nil, err
	}
	tasks, err := rest.AllPages(func(token string) (*pb.ListTasksResponse, error) {
		return r.Tasks.ListTasks(r.Context(), &pb.ListTasksRequest{Project: project, All: true, PageToken: token})
	}, (*pb.ListTasksResponse).GetTasks)
	if err != nil {
		return nil, err
	}
	faulty := map[string][]*pb.Task{}
	for _, task := range tasks {
		if state := cairn.TaskState(task.GetState()); task.GetFault() != nil && (state == cairn.TaskFailed || state == cairn.TaskRunning) {
			faulty[task.GetShare()] = append(faulty[task.GetShare()], task)
		}
	}
	for _, s := range shares {
		if IsUnplaced(s) {
			messages = append(messages, newMessage(s, nil, s.GetFault()))
		} else {
			messages = append(messages, shareMessages(s, faulty[s.GetId()])...)
		}
	}
	messages = append(messages, goneShareMessages(format, shares, tasks)...)
	if format == cairn.FormatFiles { // Cinder has no recycle bin.
		purges, err := purgeMessages(r, project)
		if err != nil {
			return nil, err
		}
		messages = append(messages, purges...)
	}
	return dropHiddenMessages(r, project, messages)
}

func (m Message) isHidden() bool { return m.Share.GetAnnotations()[hiddenPrefix+m.ID] != "" }

// VisibleProjects returns the caller's project, or rest.AllProjects for an administrator.
func VisibleProjects(r *rest.Request) string {
	if r.Caller.Admin {
		return rest.AllProjects
	}
	return r.Caller.Project
}

// ListMessages returns the messages of a project's shares or volumes.
func ListMessages(r *rest.Request, format cairn.Format, project string) ([]Message, error) {
	messages, err := allMessages(r, format, project)
	return slices.DeleteFunc(messages, Message.isHidden), err
}

// GetMessage returns a message by its ID.
func GetMessage(r *rest.Request, format cairn.Format, id string) (Message, error) {
	m, _, err := findMessage(r, format, id)
	return m, err
}

func findMessage(r *rest.Request, format cairn.Format, id string) (_ Message, all []Message, err error) {
	if all, err = allMessages(r, format, VisibleProjects(r)); err != nil {
		return Message{}, nil, err
	}
	at := slices.IndexFunc(all, func(m Message) bool { return m.ID == id && !m.isHidden() })
	if at < 0 {
		return Message{}, nil, notFound("message", id)
	}
	return all[at], all, nil
}

// DeleteMessage hides a message. The fault or task remains.
func DeleteMessage(r *rest.Request, format cairn.Format, id string) error {
	m, all, err := findMessage(r, format, id)
	if err != nil {
		return err
	}
	if m.isPurge || m.Task.GetState() == string(cairn.TaskFailed) {
		return hideLastingMessage(r, m)
	}
	var expired []string
	for key := range m.Share.GetAnnotations() {
		if hidden, ok := strings.CutPrefix(key, hiddenPrefix); ok && !slices.ContainsFunc(all, func(m Message) bool { return m.ID == hidden }) {
			expired = append(expired, key)
		}
	}
	return AnnotateShare(r, m.Share, map[string]string{hiddenPrefix + id: "true"}, expired...)
}
