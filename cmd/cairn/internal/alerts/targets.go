package alerts

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/systemroots"
	"github.com/cairn-storage/cairn/webhook"
)

// attemptTimeout limits one attempt. It allows for mail servers that delay their greeting.
const attemptTimeout = 20 * time.Second

// sendFunc makes one attempt to deliver a message. With a nil message it only contacts the target.
type sendFunc func(context.Context, *Message) error

func (s *Service) newSendFunc(row *cairn.Alert) sendFunc {
	return func(ctx context.Context, m *Message) error {
		secrets, err := s.Key.OpenAlert(row)
		switch {
		case err != nil:
			return err
		case row.Kind == cairn.AlertMail:
			return mailer{route: row.Mail, password: secrets.Password}.send(ctx, m)
		case row.Kind == cairn.AlertHeartbeat:
			return sendRequest(ctx, http.MethodGet, secrets.URL, nil, nil)
		case row.Format != "":
			header, body, err := encode(row.Format, m)
			if err != nil {
				return err
			}
			return sendRequest(ctx, http.MethodPost, secrets.URL, header, body)
		}
		return Webhook{secrets.URL, secrets.SigningSecret}.send(ctx, m)
	}
}

// attempt calls send with a deadline.
func (send sendFunc) attempt(ctx context.Context, m *Message) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	switch err := send(ctx, m); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return errors.New("the target did not respond in time")
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return targetError{fmt.Errorf("%w; add its CA to the system's certificates on every node", err)}
	default:
		return targetError{err}
	}
}

// targetError is an error whose text a target has chosen in part.
type targetError struct{ cause error }

func (e targetError) Error() string { return toLine(e.cause.Error(), maxText) }
func (e targetError) Unwrap() error { return e.cause }

// Webhook is a URL with its signing secret.
type Webhook struct{ URL, Secret string }

func (w Webhook) send(ctx context.Context, m *Message) error {
	data, err := json.Marshal(m)
	if err != nil {
		return err
	}
	err = webhook.Post(ctx, w.URL, w.Secret, m.ID, m.Kind, m.At, data)
	if errors.Is(err, webhook.ErrGone) {
		return errors.New("the receiver responded 410 Gone")
	}
	return err
}

// sendRequest expects a 2xx status. Its errors never contain the URL, which is secret, or the
// response's body, which may quote the URL.
func sendRequest(ctx context.Context, method, address string, header http.Header, body []byte) error {
	request, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body))
	if err != nil {
		return errors.New("the URL is invalid")
	}
	maps.Copy(request.Header, header)
	client := systemroots.NewClient()
	defer client.CloseIdleConnections()
	response, err := client.Do(request)
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		return wrapped.Err
	} else if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the receiver responded %s", response.Status)
	}
	return nil
}
