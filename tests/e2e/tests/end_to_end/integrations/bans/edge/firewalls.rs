//! The firewall of an edge, and the shipper of its log.

use std::{fs, os::unix::fs::symlink};

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, eventually, installed};

use super::{BLOG, Edge, SHOP, block};

const WAF_GUIDE: &str = include_str!("../../../../../../../docs/guides/attacks.md");
/// What the shipper in the guide reads, and where it sends that.
const ACCESS_LOG: &str = "/var/log/nginx/access.log";
const ACCESS_HOOK: &str = "access-log?object=shop.example.com";

impl Edge {
    /// Turns on ModSecurity with the Core Rule Set, and starts syslog-ng. A stock firewall only detects, and its log has
    /// Debian's settings.
    pub(crate) async fn start_waf(&mut self, app: &Application, is_stock: bool) -> Result<()> {
        let package = installed("modsec-rules-check")?.0;
        let unpacked = |path: &str| package.join(path).display().to_string();
        let read = |path: &str| fs::read_to_string(unpacked(path));
        let settings = read("etc/nginx/modsecurity.conf")?.replace("SecStatusEngine On", "");
        self.write("/etc/nginx/modsecurity.conf", &self.local(&settings))?;
        self.write(
            "/etc/nginx/unicode.mapping",
            &read("etc/nginx/unicode.mapping")?,
        )?;
        symlink(
            unpacked("etc/modsecurity"),
            self.folder.join("etc/modsecurity"),
        )?;
        let rules = self.local(block(WAF_GUIDE, "/etc/nginx/waf.rules")?);
        let rules = if is_stock {
            rules.replace("SecAuditLogParts", "#")
        } else {
            rules.replace("DetectionOnly", "On")
        };
        self.write(
            "/etc/nginx/waf.rules",
            &rules.replace("/usr/share", &unpacked("usr/share")),
        )?;
        let path = self.paste(WAF_GUIDE, "/etc/nginx/conf.d/waf.conf")?;
        if is_stock {
            fs::write(
                &path,
                fs::read_to_string(&path)?.replace("modsecurity_transaction_id", "#"),
            )?;
        }
        let module = unpacked("usr/lib/nginx/modules/ngx_http_modsecurity_module.so");
        let main = fs::read_to_string(self.folder.join("etc/nginx/nginx.conf"))?;
        self.write(
            "/etc/nginx/nginx.conf",
            &format!("load_module {module}; {main}"),
        )?;
        self.type_in("nginx -s reload").await?;
        self.ship(app, "/var/log/nginx/modsecurity.json", "modsecurity")
            .await
    }

    /// Replaces nginx by Apache with ModSecurity 2, in a time zone west of Greenwich, and starts syslog-ng.
    pub(crate) async fn start_apache(&mut self, app: &Application) -> Result<()> {
        self.stop_last().await?;
        let (package, program) = installed("apache2")?;
        let (from, root, port) = (package.display(), self.folder.display(), self.port.number());
        let stock =
            fs::read_to_string(package.join("etc/modsecurity/modsecurity.conf-recommended"))?;
        self.write(
            "/etc/modsecurity/modsecurity.conf",
            &self.local(&stock).replace("SecStatusEngine On", ""),
        )?;
        symlink(
            package.join("etc/modsecurity/unicode.mapping"),
            self.folder.join("etc/modsecurity/unicode.mapping"),
        )?;
        self.paste(WAF_GUIDE, "/etc/modsecurity/vote.conf")?;
        let modules = [
            "mpm_event",
            "authz_core",
            "unique_id",
            "remoteip",
            "security2",
        ]
        .map(|name| {
            format!("LoadModule {name}_module {from}/usr/lib/apache2/modules/mod_{name}.so\n")
        });
        let settings = format!(
            "{}ServerName edge\nListen 127.0.0.1:{port}\nUser nobody\nGroup nogroup\nPidFile apache.pid\nErrorLog apache.log
             DefaultRuntimeDir {root}\nDocumentRoot {root}/www\nRemoteIPHeader X-Real-IP\nInclude etc/modsecurity/*.conf\nSecDataDir {root}
             Include {from}/etc/modsecurity/crs/crs-setup.conf\nInclude {from}/usr/share/modsecurity-crs/rules/*.conf\n",
            modules.concat()
        );
        self.write("/apache.conf", &settings)?;
        let log = "/var/log/apache2/modsec_audit.log";
        self.write(log, "")?;
        let line = format!(
            "env TZ=EST5 {} -d {root} -f apache.conf -DFOREGROUND",
            program.display()
        );
        self.run(app, "apache", &line)?;
        self.ship(app, log, "modsecurity2").await
    }

    /// Waits until the firewall writes this log, and sends it to `hook`.
    async fn ship(&mut self, app: &Application, log: &str, hook: &str) -> Result<()> {
        eventually("ModSecurity logs", TIMEOUT, async || {
            self.visit("192.0.2.1", BLOG, "/?file=../../etc/passwd")
                .await?;
            ensure!(fs::read_to_string(self.local(log))?.contains("949110"));
            Ok(())
        })
        .await?;
        self.start_shipper(app, &[(ACCESS_LOG, log), (ACCESS_HOOK, hook)])
            .await
    }

    /// Sends the access log to the guide's hook, with this threshold for requests.
    pub(crate) async fn ship_access_log(&mut self, app: &Application, requests: u32) -> Result<()> {
        let hook = format!("access-log?threshold=10&pages={requests}&object={SHOP}");
        self.start_shipper(app, &[(ACCESS_HOOK, &hook)]).await
    }

    /// Starts syslog-ng with the guide's settings, after replacing these texts in them.
    async fn start_shipper(&mut self, app: &Application, changes: &[(&str, &str)]) -> Result<()> {
        let root = self.folder.display().to_string();
        let mut shipper = block(WAF_GUIDE, "/etc/syslog-ng/conf.d/vote.conf")?.to_owned();
        for (old, new) in changes {
            ensure!(shipper.contains(old), "the guide's shipper has no {old}");
            shipper = shipper.replace(old, new);
        }
        let shipper = self.local(&shipper).replace("sleep 60", "sleep 1");
        let heartbeat = format!("127.0.0.1:{}/heartbeat", self.port.number());
        let shipper = shipper.replace("localhost/heartbeat", &heartbeat);
        let shipper = shipper.replace("disk-buffer(", &format!("disk-buffer(dir({root:?}) "));
        let shipper = self.write(
            "/etc/syslog-ng/syslog-ng.conf",
            &format!("@version: current\n{shipper}"),
        )?;
        let (package, program) = installed("syslog-ng")?;
        let folders = fs::read_dir(package.join("usr/lib/syslog-ng"))?.flatten();
        let modules = folders
            .map(|entry| entry.path())
            .find(|path| path.is_dir())
            .context("no modules")?;
        let line = format!(
            "{} --foreground --stderr --no-caps --cfgfile {} --module-path {} --persist-file {root}/persist --pidfile {root}/syslog.pid --control {root}/ctl",
            program.display(),
            shipper.display(),
            modules.display(),
        );
        self.run(app, "syslog-ng", &line).map(drop)
    }
}
