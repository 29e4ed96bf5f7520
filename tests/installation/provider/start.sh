#!/usr/bin/env bash
# Postfix passes each login to Dovecot, which asks the token endpoint. Accepted mails go on to the service `mail`.
set -euo pipefail

cat >/etc/dovecot/dovecot.conf <<END
protocols = none
ssl = no
log_path = /dev/stderr
disable_plaintext_auth = no
auth_mechanisms = xoauth2
passdb {
  driver = oauth2
  args = /etc/dovecot/oauth2.conf
}
service auth {
  unix_listener /var/spool/postfix/private/auth {
    user = postfix
  }
}
END
cat >/etc/dovecot/oauth2.conf <<END
introspection_url = http://127.0.0.1:8000/introspect
introspection_mode = post
username_attribute = username
active_attribute = active
active_value = true
END
postconf -F '*/*/chroot = n'
postconf -e maillog_file=/dev/stdout myhostname=provider.example.com mydestination= mynetworks= inet_protocols=ipv4 \
  'relayhost=[mail]:1025' smtp_host_lookup=native \
  smtpd_tls_cert_file=/shared/server.pem smtpd_tls_key_file=/shared/server.key smtpd_tls_security_level=encrypt \
  smtpd_sasl_auth_enable=yes smtpd_sasl_type=dovecot smtpd_sasl_path=private/auth \
  smtpd_helo_restrictions=reject_non_fqdn_helo_hostname smtpd_sender_restrictions=reject_non_fqdn_sender \
  smtpd_relay_restrictions=permit_sasl_authenticated,reject
postfix check
dovecot
python3 /provider/tokens.py &
exec postfix start-fg
