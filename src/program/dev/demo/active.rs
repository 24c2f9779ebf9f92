//! The story of active mode: servers die until one is left, and the manager repairs the cluster.

use super::{Demo, SERVERS};
use crate::dev::Result;
use crate::dev::name::Name;

impl Demo<'_> {
    pub(super) async fn lose_servers(&self) -> Result {
        let [s1, s2, s3] = SERVERS;
        self.ok(&self.progress().await?)?;

        let victim = self.primary().await?;
        self.step(&format!("3. Kill the primary, {victim}, under load (kill -9)"))?;
        self.longest_write.take();
        self.cluster.kill(victim, false).await?;
        self.progress().await?;
        self.cluster
            .until(&format!("{victim} is back"), async || self.cluster.all_vote(&SERVERS).await)
            .await?;
        let longest = self.longest_write.get().as_millis();
        self.ok(&format!("no write waited longer than {longest} ms"))?;
        self.ok(&format!("{victim} was restarted: {}", self.repaired(&SERVERS).await?))?;

        self.step("4. Kill two servers, and keep them down; the second one after the repair of the first")?;
        for (victim, voters) in [(s1, &[s2, s3, Name::WITNESS][..]), (s2, &[s3, Name::WITNESS])] {
            self.cluster.kill(victim, true).await?;
            self.ok(&format!("without {victim} {}", self.repaired(voters).await?))?;
        }
        self.ok("S3 is the last server; W is a witness, which votes but serves no clients")?;

        self.step("5. Start both again, with their data")?;
        self.cluster.start_servers(&[s1, s2]).await?;
        self.ok(&self.repaired(&SERVERS).await?)
    }
}
