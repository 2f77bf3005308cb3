require('../post.cjs').runAfterJob('remove.sh');
